"""What a document consists of: passages, their outline and excerpts, its date, and what it inherits from earlier editions."""

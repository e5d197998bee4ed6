"""The owner of one training session, and its controllers that both training strategies share."""

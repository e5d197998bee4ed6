"""Tables: columns of numbers in files and arrays, and the datasets made of them."""

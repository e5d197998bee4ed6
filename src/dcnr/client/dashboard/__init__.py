"""What the page of a gateway shows of a network. All of it is JSON without null, and has a bounded size."""

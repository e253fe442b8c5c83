"""Read a user's objects and code without running them."""

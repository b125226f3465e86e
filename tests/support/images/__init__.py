"""Images for tests that can't download any, and a registry that serves them."""

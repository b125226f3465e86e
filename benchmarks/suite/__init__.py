"""One benchmark for every feature and interface, beside Docker 28. See `__main__.py`."""

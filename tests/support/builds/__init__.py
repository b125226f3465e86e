"""The Dockerfiles that our builder and BuildKit must turn into equal images."""

"""Limits on tar archives. The copier reads them at each start, and `limits` is slow to import."""

# The tar headers of one file, with its name and extended attributes. Go has the same limit.
TAR_HEADER_BYTES_MAX = 1 << 20
# The limit on all headers of a layer or build context leaves room for two million files.
TAR_HEADERS_BYTES_MAX = 1 << 30

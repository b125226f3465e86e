"""Output formatting: tables, inspect output and progress displays."""

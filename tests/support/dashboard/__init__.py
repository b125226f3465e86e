"""The dashboard's server, a real browser, and made-up clusters to show."""

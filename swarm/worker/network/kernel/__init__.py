"""Blocking calls to Linux's networking, with which `router.Router` builds a node's router."""

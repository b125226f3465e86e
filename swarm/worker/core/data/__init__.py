"""The node's volumes, their generations and their copies, and who may write to them."""

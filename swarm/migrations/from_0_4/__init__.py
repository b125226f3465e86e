"""Convert what version 0.4.0 has stored, at feature level 4. Each module has one of its shapes."""

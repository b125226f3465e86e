"""Everything that the simulator breaks. `nemesis.py` decides when."""

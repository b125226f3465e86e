"""Sets up and upgrades machines through SSH. See docs/design/upgrades.md.

`machine.py` runs each step, and `survey.py` reads what a machine says about itself. `addresses.py`,
`admission.py` and `upgrades.py` decide without I/O. `software.py` packs what the machines get.
`rolling_upgrade.py` has the steps of an upgrade.
"""

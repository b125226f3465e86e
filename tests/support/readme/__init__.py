"""Follow the README on three machines, break them, restore the data, and leave.

This runs on a laptop as an ordinary user, and imports only what swarmctl has installed. It doesn't
know whether its machines are real. tests/extended/readme runs it on a stand-in for that laptop.
"""

"""The managers' cores in the test's process, with no I/O and a manual clock."""

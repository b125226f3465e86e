"""The settings of one container, such as its devices, signals and security options."""

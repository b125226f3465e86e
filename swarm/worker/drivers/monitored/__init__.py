"""Code shared by the oci and process runtimes, which run each task under a monitor process."""

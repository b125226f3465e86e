"""Send a Compose project's files to the cluster, as secrets, images and volumes."""

"""The agent's side of monitor processes, which the oci and process drivers share."""

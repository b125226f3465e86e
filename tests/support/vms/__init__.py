"""Virtual machines from our Vagrantfile."""

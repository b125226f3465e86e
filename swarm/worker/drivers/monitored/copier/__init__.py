"""A program that packs or unpacks a tar archive inside a container's file system, or a volume.

The container may be hostile and may change its files at any time. So the copier runs in a jail
(see jail.py), and the kernel resolves every path and symbolic link in the container's root. It
can't open device files, except on a file system that is mounted below the source of a bind mount.

Each call starts a new Python. So each kind of action has its own module, which imports only what it
needs. The copier's one argument is a JSON object with these keys:

- `action`: "stat" prints a line of JSON about `path`. "read" prints an archive after that line.
  "write" unpacks the archive on stdin into the folder `path`. The other actions ignore `path`, and
  don't see the contents of mounts. "export" prints an archive of all files. "diff" prints the
  differences from the image as Docker's JSON, and "layer" prints them as a layer of an image.
- `layers`: the folders with the image's unpacked layers, lowest first.
- `root`, `read_only` and `binds`: the container's root and its [source, target, read_only] bind
  mounts. A source must not contain symbolic links. Without `root` and `volume`, the copier
  works on the machine's own files.
- `volume`: a folder that takes the place of the root. It must not contain symbolic links either.
- `keep_owner`: if true, a volume's files get the archive's owners and modes.
- `mounted_names`: the last parts of the paths that containers may have mounted from the volume.
"""

"""A busy database, an S3 server and odd files, for the tests of backups and moves."""

"""Tests for the size that a backup records, and that a restore needs room for."""

from swarm.worker.volumes.sandboxed import changes


def test_file_with_links_elsewhere_counts_exactly_once(tmp_path, monkeypatch, capsys):
    blob, volume = tmp_path / "blob", tmp_path / "volume"
    blob.write_bytes(b"x" * 9000)
    volume.mkdir()
    for name in ("a", "b"):
        (volume / name).hardlink_to(blob)
    monkeypatch.setattr(changes, "VOLUME", str(volume))
    monkeypatch.setattr("sys.argv", ["changes", "measure", "0", "0"])
    changes.main()
    assert capsys.readouterr().out.split()[0] == "9000"

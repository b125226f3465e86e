"""Few command blocks of the documentation are marked as not tested."""

from tests.support.pages import PAGES, blocks_of

# At most one in this many command blocks may be marked as not tested.
BLOCKS_PER_LEFT_OUT = 8


def test_few_docs_code_blocks_are_skipped() -> None:
    blocks = [(page.name, block) for page in PAGES for block in blocks_of(page)]
    left_out = [(name, block.line) for name, block in blocks if not block.is_run]
    assert len(left_out) <= len(blocks) / BLOCKS_PER_LEFT_OUT, left_out

"""A hostile template can't keep a node busy."""

from __future__ import annotations

import time

import pytest

from swarm.model.gotemplate import UNTRUSTED_LIMITS, Template, TemplateError
from tests.support.hostile.expensive_templates import EXPENSIVE_TEMPLATES


@pytest.mark.parametrize("source", EXPENSIVE_TEMPLATES, ids=lambda source: source[:60])
def test_expensive_template_fails_within_five_seconds(source: str) -> None:
    started = time.perf_counter()
    with pytest.raises(TemplateError):
        Template.parse(source).render({}, limits=UNTRUSTED_LIMITS)
    assert time.perf_counter() - started < 5

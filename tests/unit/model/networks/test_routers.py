"""A rule can match a host unless its own text excludes it."""

import pytest

from swarm.model.networks.routers import can_match, can_match_unnamed_host


@pytest.mark.parametrize(
    ("rule", "matches", "has_unnamed"),
    [
        ("Host(`A.test.`)", True, False),
        ('Host("b.test")', False, False),
        ("Host(`b.test`, `a.test`)", True, False),
        ("Host(`b.test`) && (Path(`/a`) || Path(`/b`))", False, False),
        ("Host(`b.test`) && Path(`/a`) || Path(`/b`)", True, True),
        ("Host(`a.test`) || Host(`b.test`) && Host(`c.test`)", True, False),
        ("Host(`b.test`) && Path(`/) || Path(/`)", False, False),
        ("PathPrefix(`/a`)", True, True),
        ("!Host(`a.test`)", False, True),
        ("!Host(`b.test`) && Host(`a.test`)", True, False),
        ("!(Host(`b.test`) || Host(`a.test`)) && !Path(`/`)", False, True),
        ("!(Host(`a.test`) && Path(`/`))", True, True),
        ("Host(`*.test`)", True, True),
        ("Host(`*.a.test`)", False, True),
        ("HostSNI(`*`)", True, True),
        (r"HostRegexp(`^.+\.test$`)", True, True),
        (r"HostRegexp(`^.+\.b\.test$`)", False, True),
        ("HostRegexp(`^.+[.]org`)", False, True),
        (r"HostRegexp(`^a\.test$|\.org$`)", True, True),
        (r"HostRegexp(`^a\.tes\w$`)", True, True),
        ("HostRegexp(`^a.test$`)", True, True),
        ("HostRegexp(`^a.tests?$`)", True, True),
        pytest.param("(" * 5000 + "Host(`b.test`)", True, True, id="unbalanced"),
    ],
)
def test_rule_is_judged_by_its_hosts(rule: str, matches: bool, has_unnamed: bool) -> None:
    assert (can_match(rule, "a.test"), can_match_unnamed_host(rule)) == (matches, has_unnamed)

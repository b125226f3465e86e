"""Tests for the limit on the number of certificate configs."""

import pytest

from swarm import api
from swarm.model.docker.certificate_configs import COUNT_MAX, LABEL, check_create
from swarm.model.docker.json_values import ForbiddenError


def test_config_beyond_the_limit_is_refused() -> None:
    spec = api.ConfigSpec(annotations=api.Annotations(name="certificates.a", labels={LABEL: ""}))
    check_create(spec, COUNT_MAX - 1)
    with pytest.raises(ForbiddenError, match="already has 1000 configs"):
        check_create(spec, COUNT_MAX)

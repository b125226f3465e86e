"""Tests for the output of `inspect` with JSON, templates and missing objects."""

from __future__ import annotations

import io
from contextlib import redirect_stdout

import pytest

from swarm import api
from swarm.cli.framework.errors import CliError
from swarm.cli.output.inspect import print_inspect
from swarm.model.docker.image import image_to_json

WEB = {"ID": "1", "Spec": {"Name": "web", "Labels": {}, "Args": ["<a>"]}}
DB = {"ID": "2", "Spec": {"Name": "db"}}


def inspect(*objects: object, template: str | None = None) -> str:
    out = io.StringIO()
    with redirect_stdout(out):
        print_inspect(objects, format=template)
    return out.getvalue()


def test_an_indented_array() -> None:
    assert inspect(WEB) == (
        "[\n"
        "    {\n"
        '        "ID": "1",\n'
        '        "Spec": {\n'
        '            "Name": "web",\n'
        '            "Labels": {},\n'
        '            "Args": [\n'
        '                "<a>"\n'
        "            ]\n"
        "        }\n"
        "    }\n"
        "]\n"
    )
    assert inspect() == "[]\n"


def test_compact_json() -> None:
    assert inspect(DB, DB, template="json") == (
        '[{"ID":"2","Spec":{"Name":"db"}},{"ID":"2","Spec":{"Name":"db"}}]\n'
    )


def test_template_is_applied_to_each_object() -> None:
    assert inspect(WEB, DB, template="{{.ID}}: {{.Spec.Name}}") == "1: web\n2: db\n"
    assert inspect(template="{{.ID}}") == "\n"


def test_found_objects_are_printed_before_errors(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(CliError) as caught:
        print_inspect(
            [WEB], [CliError(f"no such service: {name}") for name in "ab"], format="{{.ID}}"
        )
    assert capsys.readouterr().out == "1\n"
    assert caught.value.message == "no such service: a\nno such service: b"
    assert caught.value.exit_code == 1


def test_a_missing_field_is_an_error_of_that_object(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(CliError) as caught:
        print_inspect([DB, {"Spec": {"Own": "it"}}], format="{{.Spec.Own}}")
    assert capsys.readouterr().out == "it\n"
    assert caught.value.message == (
        'template parsing error: template: :1:7: executing "" at <.Spec.Own>: '
        'map has no entry for key "Own"'
    )


def test_a_template_that_does_not_parse() -> None:
    with pytest.raises(CliError, match="template: :1: unclosed action") as caught:
        inspect(WEB, template="{{.ID")
    assert caught.value.exit_code == 64


def test_missing_label_is_not_an_error() -> None:
    node = {"ID": "1", "Spec": {"Labels": {"zone": "a"}}}
    assert inspect(node, template="{{.Spec.Labels.zone}} {{.Spec.Labels.Name}}") == "a <no value>\n"
    assert inspect(node, template='[{{index .Spec.Labels "disk"}}]') == "[]\n"
    assert inspect(node, template="{{if .Spec.Labels.disk}}disk{{end}}.") == ".\n"
    assert inspect({"Spec": {}}, template="{{.Spec.Labels.zone}}") == "<no value>\n"


def test_durations_and_times_are_printed_as_go_prints_them() -> None:
    service = {
        "CreatedAt": "2026-11-23T22:21:11.5Z",
        "Spec": {
            "Labels": {"CreatedAt": "now"},
            "UpdateConfig": {"Delay": 10_000_000_000},
            "RollbackConfig": {},
        },
    }

    def printed(template: str) -> str:
        return inspect(service, template=template).removesuffix("\n")

    assert printed("{{.CreatedAt}}") == "2026-11-23 22:21:11.5 +0000 UTC"
    assert printed("{{.Spec.UpdateConfig.Delay}} {{.Spec.RollbackConfig.Delay}}") == "10s 0s"
    assert printed('{{printf "%v %d" .Spec.UpdateConfig.Delay 1}}') == "10s 1"
    assert printed('{{printf "%d" .Spec.UpdateConfig.Delay}}') == "10000000000"
    assert printed("{{.Spec.Labels.CreatedAt}}") == "now"
    assert printed("{{json .CreatedAt}} {{json .Spec.UpdateConfig}}") == (
        '"2026-11-23T22:21:11.5Z" {"Delay":10000000000}'
    )


@pytest.mark.parametrize(
    ("call", "text"),
    [
        ('.CreatedAt.Format "2006-01-02T15:04:05Z07:00"', "2026-03-07T21:05:09Z"),
        ('.CreatedAt.Format "Mon, 2 Jan 2006 3:04:05 PM MST"', "Sat, 7 Mar 2026 9:05:09 PM UTC"),
        (
            '.CreatedAt.Format "Monday _2/1/06 03pm -0700 -07:00"',
            "Saturday  7/3/26 09pm +0000 +00:00",
        ),
        ('.CreatedAt.Format "02.01.2006 15:04:05.000 .999999"', "07.03.2026 21:05:09.120 .12"),
        (".CreatedAt.Unix", "1772917509"),
        ('.CreatedAt.Format "January 002" | upper', "MARCH 066"),
        ("(index .List 0).Delay.Seconds", "1.5"),
    ],
)
def test_times_and_durations_have_go_methods(call: str, text: str) -> None:
    shown = {"CreatedAt": "2026-03-07T21:05:09.12Z", "List": [{"Delay": 1_500_000_000}]}
    assert inspect(shown, template="{{" + call + "}}") == f"{text}\n"


@pytest.mark.parametrize(
    ("call", "reason"),
    [
        (".CreatedAt.Format", "wrong number of args for Format: want 1 got 0"),
        ('.CreatedAt.Unix "s"', "wrong number of args for Unix: want 0 got 1"),
        (".CreatedAt.Format 2006", "wrong type for value; expected string; got int"),
    ],
)
def test_method_error_names_the_expected_arguments(call: str, reason: str) -> None:
    with pytest.raises(CliError, match=reason):
        inspect({"CreatedAt": "2026-03-07T21:05:09Z"}, template="{{" + call + "}}")


def test_a_time_has_no_fields() -> None:
    with pytest.raises(CliError, match="can't evaluate field Foo in type"):
        inspect({"CreatedAt": "2026-03-07T21:05:09Z"}, template="{{.CreatedAt.Foo}}")


def test_template_sees_omitted_empty_fields() -> None:
    node = {"ID": "1", "Spec": {"Role": "worker"}}
    assert inspect(node, template="{{if .ManagerStatus}}m{{else}}w{{end}}") == "w\n"
    assert inspect(node, template="{{.Slot}}{{range .Ports}}p{{end}}{{.Spec.Name}}.") == "0.\n"
    assert inspect(DB, template="{{len .Spec.Env}} {{json .Spec}}") == '0 {"Name":"db"}\n'
    for template, reason in (
        ("{{.Nope}}", 'no entry for key "Nope"'),
        ("{{.ManagerStatus.Addr}}", "nil pointer"),
    ):
        with pytest.raises(CliError, match=reason):
            inspect(node, template=template)


def test_missing_image_settings_are_empty() -> None:
    config = b'{"config": {"Cmd": ["sh"], "Entrypoint": null, "Labels": null}}'
    shown = image_to_json(api.Image(), config)
    template = "{{.Config.Cmd}}{{.Config.Entrypoint}}{{.Config.Labels}}{{.Config.ExposedPorts}}"
    assert inspect(shown, template=template + "{{.Config.WorkingDir}}") == "[sh][]map[]map[]\n"

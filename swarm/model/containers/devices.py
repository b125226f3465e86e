"""Parse the devices that a container asks for, in the syntax of `--device` and `--gpus`.

Source: parseDevice in cli/command/container/opts.go and opts/gpus.go of docker/cli.
"""

import csv
import re

from swarm import api

ALL_DEVICES = -1
# A Container Device Interface (CDI) name is VENDOR/CLASS=NAME, such as "nvidia.com/gpu=all".
_CDI_NAME = r"[A-Za-z][\w.-]*/[A-Za-z][\w.-]*=\w[\w.:-]*"
_PERMISSIONS = r"[rwm]{1,3}"


def is_cdi_name(source: str) -> bool:
    return re.fullmatch(_CDI_NAME, source) is not None


def parse_device(text: str) -> api.Device:
    """Parse SOURCE[:TARGET][:PERMISSIONS] or a CDI name. Raise ValueError if it is invalid."""
    source, *rest = [text] if is_cdi_name(text) else text.split(":")
    permissions = rest.pop() if rest and re.fullmatch(_PERMISSIONS, rest[-1]) else ""
    if len(rest) > 1:
        raise ValueError(f"invalid device '{text}'. Write SOURCE[:TARGET][:rwm].")
    device = api.Device(source=source, target="".join(rest), permissions=permissions)
    check_device(device)
    return device


def check_device(device: api.Device) -> None:
    """Raise ValueError unless the paths are absolute and the permissions are valid."""
    if is_cdi_name(device.source):
        return
    for path in (device.source, device.target or "/"):
        if not path.startswith("/") or "\0" in path:
            raise ValueError(f"invalid device path {path!r}: it must be an absolute path")
    if device.permissions and not re.fullmatch(_PERMISSIONS, device.permissions):
        raise ValueError(f"invalid device permissions {device.permissions!r}: use r, w and m")


def parse_gpus(text: str) -> api.DeviceRequest:
    """Parse "all", a count, or fields such as "driver=nvidia,device=0".

    Raise ValueError if the text is invalid.
    """
    request = api.DeviceRequest()
    for field in _split_fields(text):
        key, equals, value = field.partition("=")
        match key if equals else "count":
            case "count":
                request.count = parse_device_count(value if equals else field)
            case "driver":
                request.driver = value
            case "device":
                request.device_ids[:] = value.split(",")
            case "capabilities":
                request.capabilities[:] = value.split(",")
            case "options":
                for name, _, setting in (one.partition("=") for one in _split_fields(value)):
                    request.options[name] = setting
            case _:
                raise ValueError(f"unexpected key '{key}' in '{field}'")
    if "gpu" not in request.capabilities:
        request.capabilities.append("gpu")
    if not request.device_ids:
        request.count = request.count or 1
    return request


def parse_device_count(text: str) -> int:
    """Parse "all" or a positive number of devices. Raise ValueError for anything else."""
    if text.lower() in ("all", str(ALL_DEVICES)):
        return ALL_DEVICES
    if not re.fullmatch(r"[1-9][0-9]{0,3}", text):
        raise ValueError(f'invalid count ({text}): value must be either "all" or an integer')
    return int(text)


def _split_fields(text: str) -> list[str]:
    """Split at the commas that aren't in double quotes."""
    return [field for row in csv.reader(text.splitlines()) for field in row]

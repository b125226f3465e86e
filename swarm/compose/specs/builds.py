"""Converts the `build` sections of Compose services to the builds that a deployment runs."""

from __future__ import annotations

from dataclasses import dataclass, field

from swarm.compose.errors import ComposeError, Place
from swarm.compose.gaps import find_service_gaps
from swarm.compose.loading.forms import SERVICE_CONTEXT
from swarm.compose.project import Note, Project
from swarm.compose.specs import unsupported
from swarm.compose.specs.fields import Fields
from swarm.compose.specs.secrets_configs import build_secrets
from swarm.compose.specs.service_spec import image_of, name_own_image
from swarm.compose.tree import Mapping, Scalar, is_null
from swarm.model.images.reference import IMAGE_CONTEXT

_CHAIN_MAX = 100


@dataclass(frozen=True, slots=True)
class Build:
    """An image to be built before the stack is deployed."""

    service: str
    image: str
    # A name such as "shop-web", which belongs to the stack whatever the file calls the image.
    own_image: str
    # A folder, or the URL of a Git repository or of an archive. A URL may hold a password.
    context: str = field(repr=False)
    # The Dockerfile's path relative to the build context. It defaults to "Dockerfile".
    dockerfile: str
    # The text of `dockerfile_inline`, which replaces a Dockerfile on disk.
    inline: str
    target: str
    arguments: dict[str, str]
    labels: dict[str, str]
    # Additional tags for the built image.
    tags: list[str]
    no_cache: bool
    pull: bool
    platform: str
    # The content of each build secret, by the id under which the Dockerfile mounts it.
    secrets: dict[str, bytes] = field(repr=False)
    # Maps each id of `RUN --mount=type=ssh` to its key files. The user's own agent has none.
    ssh: dict[str, list[str]]
    # Maps the name of each additional context to a folder, a URL or `docker-image://NAME`.
    contexts: dict[str, str]
    # The builds of the services that these contexts name.
    needs: list[Build]
    place: Place
    # An override file may have the rest of the build, and another file its context.
    context_place: Place
    # A lazy build runs only if its inputs have changed, in spite of `no_cache` and `pull`. It keeps
    # an image that `compose build --build-arg` has made from the same files. Others always run.
    is_lazy: bool = False
    # The arguments that have a value in which every variable is set.
    filled_arguments: tuple[str, ...] = ()
    # A preview's image gets only `own_image` as its name, because production uses the others.
    is_of_preview: bool = False


def check_unique_images(project: Project, stack: str) -> None:
    """Raise ComposeError if two builds would get one name, which is in lowercase."""
    service_by_image: dict[str, str] = {}
    for key, node in project.all_services.items():
        if node.get("build") is not None and node.get("image") is None:
            image = name_own_image(stack, key)
            if (other := service_by_image.setdefault(image, key)) != key:
                raise ComposeError(
                    node.place,
                    f"The services {other} and {key} would both build the image {image}. Rename "
                    "one of them.",
                )


class BuildReader:
    """Parses each build of a project once, although other builds may need it many times."""

    def __init__(self, project: Project, stack: str, notes: list[Note]) -> None:
        self._project = project
        self._stack = stack
        self._notes = notes
        self._build_by_service: dict[str, Build] = {}

    def read_build(self, key: str, chain: tuple[str, ...] = ()) -> Build | None:
        """Return a service's build, or raise ComposeError. The builds in `chain` wait for it."""
        node = self._project.all_services.get(key)
        written = node and node.get("build")
        if isinstance(written, Mapping) and key not in self._build_by_service:
            self._build_by_service[key] = self._parse_build(key, written, (*chain, key))
        return self._build_by_service.get(key)

    def _read_need(self, context: str, fields: Fields, chain: tuple[str, ...]) -> Build:
        """Return the build that a context such as "service:base" names."""
        other = context.removeprefix(SERVICE_CONTEXT)
        if other in chain:
            reason = f"leads back to {other} in a circle. Remove one entry."
        elif len(chain) > _CHAIN_MAX:
            reason = f"leads through more than {_CHAIN_MAX} builds. Use fewer."
        elif needed := self.read_build(other, chain):
            return needed
        else:
            reason = f"names {context}, which has no build. Add one, or write {IMAGE_CONTEXT}IMAGE."
        raise fields.error("additional_contexts", reason)

    def _parse_build(self, key: str, written: Mapping, chain: tuple[str, ...]) -> Build:
        project, stack = self._project, self._stack
        node = project.services.get(key) or project.all_services[key]
        fields = Fields(written, f"services.{key}.build")
        arguments: dict[str, str] = {}
        mapping = fields.pop_node("args")
        for name, value in mapping.entries.items() if isinstance(mapping, Mapping) else ():
            if is_null(value):
                if name in project.environment:
                    arguments[name] = project.environment[name]
            elif isinstance(value, Scalar):
                arguments[name] = value.text
        contexts, needs = fields.text_map("additional_contexts"), list[Build]()
        for name, value in contexts.items():
            if value.startswith(SERVICE_CONTEXT):
                needs.append(self._read_need(value, fields, chain))
                contexts[name] = IMAGE_CONTEXT + needs[-1].image
        gaps = find_service_gaps(node, project)
        filled = (n for n, value in arguments.items() if value and ("build", "args", n) not in gaps)
        build = Build(
            service=key,
            image=image_of(key, node, stack),
            own_image=name_own_image(stack, key),
            context=fields.text("context"),
            dockerfile=fields.text("dockerfile"),
            inline=fields.text("dockerfile_inline"),
            target=fields.text("target"),
            arguments=arguments,
            labels=fields.text_map("labels"),
            tags=fields.text_list("tags"),
            # Docker's API can't skip the cache for single stages.
            no_cache=any([fields.boolean("no_cache"), fields.text_list("no_cache_filter")]),
            pull=bool(fields.boolean("pull")),
            platform=Fields(node, f"services.{key}").text("platform"),
            secrets=build_secrets(fields, project),
            ssh={
                name: paths.split(",") if paths else []
                for name, paths in fields.text_map("ssh").items()
            },
            contexts=contexts,
            needs=needs,
            place=written.place,
            context_place=written.place_of("context"),
            filled_arguments=tuple(filled),
        )
        if build.dockerfile and build.inline:
            raise fields.error(
                "dockerfile_inline", "can't be used together with dockerfile. Remove one of them."
            )
        self._notes += fields.unread_notes(unsupported.BUILD)
        return build

"""The editor says which release it shows, and a change does what its plan has said."""

import queue
from types import SimpleNamespace

import pytest

from swarm import api
from swarm.client import SwarmError
from swarm.gateways.dashboard.methods import METHODS, Call
from swarm.manager.api.calls.views import service_view
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.controlapi.stacks import releases, service_releases, stack, stack_rollback
from swarm.manager.core.planning.plan import plan
from swarm.manager.core.store import Store
from tests.support.cores.releases import ReleaseCluster, spec


class Page(ReleaseCluster):
    """Answers the dashboard's calls with the managers' core."""

    def __init__(self) -> None:
        super().__init__()
        self._plans = {}
        self._client = SimpleNamespace(
            cluster=SimpleNamespace(plan=self._plan),
            services=SimpleNamespace(
                list=lambda: [service_view(row, self.store) for row in self.store.services()],
                get=lambda key: service_view(resolve.service(self.store, key), self.store),
                update=self._update,
            ),
            stacks=SimpleNamespace(
                history=lambda name, **_: list(releases.history(self.store, name, self.now_ns)),
                deploy=lambda request: self._release(stack.deploy, request),
                rollback=lambda request: self._release(stack_rollback.rollback, request),
            ),
        )

    def _plan(self, changes) -> api.PlanResponse:
        copy = Store.from_image(self.store.snapshot(0, 0, api.ConfState()))
        return plan(copy, changes, self.ids, self.now_ns)

    def _update(self, request) -> api.UpdateServiceResponse:
        transaction, release = service_releases.update(self.store, request, self.now_ns, "ann")
        self.submit(transaction)
        view = self._client.services.get(request.service_id)
        return api.UpdateServiceResponse(service=view, release=release)

    def _release(self, build, request) -> SimpleNamespace:
        self.submit(build(self.store, request, self.ids, self.now_ns, "ann")[0])
        return SimpleNamespace(release=self.store.releases_of("shop")[-1])

    def _next_state(self, task: api.Task) -> int | None:
        state = super()._next_state(task)
        is_over = state == api.TASK_STATE_RUNNING and task.service_name == "shop_migrate"
        return api.TASK_STATE_COMPLETE if is_over else state

    def ask(self, method: str, **request):
        return next(
            METHODS[method](Call(self._client, self._plans, None, request, queue.SimpleQueue()))
        )

    def do_it(self, **change):
        outcome = self.ask("Apply", plan=self.ask("Plan", **change)["ID"])["outcome"]
        self.pass_time(30)
        return outcome

    def edit(self, old: str, new: str, release: int = 0) -> dict:
        loaded = self.ask("Definition", stack="shop", release=release)["text"]
        assert old in loaded
        texts = {"loadedText": loaded, "text": loaded.replace(old, new)}
        return {"kind": "edit", "name": "shop", "release": release, **texts}

    def versions(self) -> list[str]:
        return list(map(self.image_of, self.running(self.store.service_by_name("shop_web").id)))


def migrated(image: str, job_image: str) -> list[api.ServiceSpec]:
    job = spec("shop_migrate", job_image)
    job.replicated_job.CopyFrom(api.ReplicatedJob(max_concurrent=1, total_completions=1))
    job.task.restart.condition = api.RESTART_CONDITION_NONE
    needs = {"service_name": "shop_migrate", "condition": api.DEPENDENCY_CONDITION_COMPLETED}
    return [job, spec("shop_web", image, 2, depends_on=[needs])]


@pytest.fixture
def page() -> Page:
    made = Page()
    made.deploy(*migrated("v1", "v1"))
    return made


def test_editor_names_the_release_and_later_changes(page):
    shown = page.ask("Definition", stack="shop")
    assert (shown["origin"], shown["offered"]) == ("This is release 1. It serves now.", 0)
    page.change_service("shop_web", replicas=3)
    assert "1, with later changes to shop_web." in page.ask("Definition", stack="shop")["origin"]


def test_editor_offers_the_release_that_serves(page):
    page.deploy(*migrated("bad", "v2"), spec("shop_new"))
    shown = page.ask("Definition", stack="shop")
    assert shown["origin"] == (
        "This is release 2. It has failed, because the update of shop_web paused. Release 1 still "
        "serves in part."
    )
    assert (shown["isWorking"], shown["offered"]) == (False, 1)
    text = page.ask("Definition", stack="shop", release=1)["text"]
    assert not any(word in text for word in ("bad", "v2", "new"))
    page.started.clear()
    page.do_it(**page.edit("replicas: 2", "replicas: 3", release=1))
    assert page.versions() == ["v1"] * 3
    assert page.images() == {"shop_web": "v1"}
    assert ("shop_migrate", "v1") not in page.started, "the old migration must not run again"
    assert page.ask("Definition", stack="shop")["origin"] == "This is release 4. It serves now."


def test_editor_offers_the_last_good_release_if_none_serves(page):
    page.deploy(spec("shop_web", "bad"), spec("shop_other", "bad"))
    page.remove(page.store.service_by_name("shop_web"))
    page.deploy(spec("shop_web", "bad"))
    shown = page.ask("Definition", stack="shop")
    assert shown["origin"].endswith("Release 1 is the last one that succeeded.")
    assert shown["offered"] == 1


def test_earlier_release_without_edits_is_a_rollback(page):
    page.deploy(*migrated("bad", "v2"))
    page.do_it(**page.edit("", "", release=1))
    assert [one.rollback_to for one in page.store.releases_of("shop")] == [0, 0, 1]


def test_replicas_of_a_failed_release_are_changed(page):
    page.deploy(*migrated("bad", "v2"))
    page.do_it(**page.edit("replicas: 2", "replicas: 4"))
    assert page.versions() == ["v1"] * 4


def test_replicas_that_would_wait_are_refused(page):
    page.deploy(*migrated("v2", "bad"))
    with pytest.raises(SwarmError, match="replicas of shop_web would stay 2"):
        page.ask("Plan", **page.edit("replicas: 2", "replicas: 4"))


def test_plan_shows_values_only_on_request(page):
    change = page.edit("  web:\n", "  web:\n    environment: {KEY: hunter2}\n")
    hidden, shown = (page.ask("Plan", **change, showsValues=one) for one in (False, True))
    assert hidden["HasHiddenValues"]
    assert "hunter2" not in str(hidden)
    (difference,) = shown["Objects"][0]["Differences"]
    assert (difference["Name"], difference["New"]) == ("Variable KEY", "hunter2")
    assert not page.ask("Plan", kind="scale", id="shop_web", replicas=3)["HasHiddenValues"]


def test_release_has_a_result_and_an_undo(page):
    outcome = page.do_it(**page.edit("  web:\n", "  web:\n    hostname: www\n"))
    assert outcome["text"] == "You have made release 2 of shop."
    page.deploy(*migrated("bad", "v1"))
    assert page.ask("Result", **outcome)["state"] == "succeeded"
    assert page.do_it(**outcome["undo"])["undo"] is None, "release 3 has never worked"
    assert page.store.releases_of("shop")[-1].rollback_to == 1


def test_scaling_can_be_undone_but_a_restart_cannot(page):
    page.do_it(**page.do_it(kind="scale", id="shop_web", replicas=3)["undo"])
    assert page.versions() == ["v1"] * 2
    assert page.do_it(kind="restart", id="shop_web")["undo"] is None
    assert len(page.store.releases_of("shop")) == 1


def test_undo_names_the_earlier_change_that_it_undoes(page):
    page.do_it(kind="scale", id="shop_web", replicas=1)
    outcome = page.do_it(**page.edit("\n  migrate:\n", "\n  migrate:\n    hostname: a\n"))
    assert outcome["caveat"] == "Going back to release 1 also undoes an earlier change to shop_web."
    page.do_it(kind="restart", id="shop_web")
    outcome = page.do_it(**page.edit("  web:\n", "  web:\n    hostname: b\n"))
    assert (outcome["undo"]["release"], outcome["caveat"]) == (2, "")
    page.do_it(kind="scale", id="shop_web", replicas=3)
    assert "shop_web" in page.do_it(**page.edit("replicas: 3", "replicas: 1"))["caveat"]


def test_edit_of_an_earlier_release_can_be_undone(page):
    page.deploy(*migrated("bad", "v2"))
    outcome = page.do_it(**page.edit("replicas: 2", "replicas: 3", release=1))
    assert outcome["caveat"] == "Going back to release 1 undoes only your edits."
    page.do_it(**outcome["undo"])
    assert page.versions() == ["v1"] * 2


def test_rollback_before_an_edit_blames_no_service(page):
    page.deploy(*migrated("v2", "v2"))
    page.do_it(**page.edit("replicas: 2", "replicas: 3", release=1))
    assert page.store.releases_of("shop")[2].result.reason == "release 4 has replaced it"


def test_edit_of_an_earlier_release_warns_once(page):
    endpoint = {"ports": [{"target_port": 80, "published_port": 8080}]}
    for image in ("v2", "bad"):
        page.deploy(spec("shop_web", image, 2, endpoint=endpoint), prune=True)
    warnings = page.ask("Plan", **page.edit("replicas: 2", "replicas: 3", release=2))["Warnings"]
    assert sum("Open to everybody" in text for text in warnings) == 1
    assert "paused" not in str(warnings)


def test_plan_warns_of_another_services_paused_update(page):
    for image in ("v1", "bad"):
        page.deploy(spec("shop_worker", image))
    warning = "The update of shop_worker is still paused. Your change is applied, but release 4"
    edit = page.edit("  web:\n", "  web:\n    hostname: www\n")
    for change in (edit, {"kind": "image", "id": "shop_web", "image": "swarm/demo"}):
        assert warning in str(page.ask("Plan", **change)["Warnings"])
    assert not page.ask("Plan", kind="scale", id="shop_web", replicas=3)["Warnings"]
    assert page.ask("Result", **page.do_it(**edit))["state"] == "failed"


@pytest.mark.parametrize(
    ("image", "shown"),
    [("swarm/demo", "swarm/demo:latest"), (f"app@sha256:{'a' * 64}", f"app@sha256:{'a' * 64}")],
)
def test_untouched_image_field_changes_nothing(page, image, shown):
    web = spec("shop_web", image)
    web.task.placement.platforms.add(os="linux")
    page.deploy(web, prune=True)
    assert not page.ask("Plan", kind="image", id="shop_web", image=shown)["Changes"]
    assert page.ask("Plan", kind="image", id="shop_web", image="swarm/demo:2")["Changes"]

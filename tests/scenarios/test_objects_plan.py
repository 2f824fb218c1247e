"""Tests for object restore plans. A restore must never overwrite a change that the user has not seen."""

from __future__ import annotations

from collections.abc import Sequence
from copy import deepcopy
from typing import Any

import pytest

from builders.object_restore import (
    CONFIG_MAPS,
    FORBIDDEN,
    INVALID_SPEC,
    NAMESPACE,
    SECRET,
    WEBHOOK_DOWN,
    ObjectRestoreHarness,
    assert_all_created,
    not_created,
)
from etcd_dr.domain.objects.plan import ObjectAction, ObjectOutcome, ObjectRestoreResult, PlannedObject
from etcd_dr.domain.objects.readable import FieldChange
from etcd_dr.domain.objects.resources import ApiResource
from etcd_dr.domain.objects.rules import RestoreApproval
from etcd_dr.domain.objects.selector import ObjectSelector
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.workflows.objects.draft import UnmatchedSelectors, find_missing_contents, find_unmatched
from etcd_dr.workflows.objects.find import MatchedObjects
from etcd_dr.workflows.objects.plan import ObjectRestoreOptions, plan_restore
from etcd_dr.workflows.objects.restore import ExecutedRestore, execute_confirmed_plan
from fakes.object_server import FakeObjectServer
from fakes.objects import owned_object, parse_stored_object, stored_object

FINISHED_RUN = stored_object("Run", apiVersion="example.com/v1", status={"phase": "Succeeded"})
WIDGET_CRD = "CustomResourceDefinition/widgets.example.com"


@pytest.mark.parametrize(
    ("forbidden_kind", "actions"),
    [
        pytest.param(
            "Secret",
            [ObjectAction.CHANGED, ObjectAction.CREATE, ObjectAction.REFUSED],
            id="unreadable Secret is not written",
        ),
        pytest.param(
            "Namespace",
            [ObjectAction.SKIP, ObjectAction.CREATE, ObjectAction.CREATE],
            id="unreadable namespace is skipped",
        ),
    ],
)
def test_forbidden_kind_does_not_block_other_objects(
    object_restore: ObjectRestoreHarness, forbidden_kind: str, actions: list[ObjectAction]
) -> None:
    object_restore.restore(NAMESPACE)
    object_restore.server.fail(FORBIDDEN, kind=forbidden_kind)

    plan = object_restore.plan(NAMESPACE, CONFIG_MAPS[0], SECRET)

    assert [planned.action for planned in plan] == actions
    assert_all_created(object_restore.execute(plan))


def test_webhook_failure_during_planning_does_not_block_missing_objects(object_restore: ObjectRestoreHarness) -> None:
    """Existing objects cannot be compared, but the missing objects may include the webhook's own workload."""
    object_restore.restore(CONFIG_MAPS[0])
    object_restore.server.fail(WEBHOOK_DOWN, call="replace")

    _existing, *missing = object_restore.plan(*CONFIG_MAPS)

    assert [planned.action for planned in missing] == [ObjectAction.CREATE] * 2


@pytest.mark.parametrize("forbidden_call", ["get", "list"])
def test_plans_many_objects_with_either_list_or_get_permission(
    object_restore: ObjectRestoreHarness, forbidden_call: str
) -> None:
    """A list request is preferred, because thousands of get requests take a minute."""
    many = [stored_object(f"ConfigMap/n{number}", data={"x": "1"}) for number in range(60)]
    object_restore.restore(*many[1:])
    object_restore.server.fail(FORBIDDEN, call=forbidden_call, kind="ConfigMap")

    actions = {planned.identity.name: planned.action for planned in object_restore.plan(*many)}

    assert actions.pop("n0") is ObjectAction.CREATE
    assert actions == {stored.name: ObjectAction.EQUAL for stored in many[1:]}


@pytest.mark.parametrize(("strategy", "action"), [("None", ObjectAction.CREATE), ("Webhook", ObjectAction.REFUSED)])
def test_rejects_an_unserved_version_that_needs_a_conversion_webhook(
    object_restore: ObjectRestoreHarness, strategy: str, action: ObjectAction
) -> None:
    """Such versions have different fields, and the server drops unknown fields."""
    object_restore.serve_crds()
    object_restore.serve("Widget", "widgets")
    object_restore.create(WIDGET_CRD, spec={"conversion": {"strategy": strategy}})

    [planned] = object_restore.plan(stored_object("Widget", apiVersion="example.com/v1alpha1", namespace=""))

    assert planned.action is action


@pytest.mark.parametrize(
    "is_served", [pytest.param(True, id="kind is served"), pytest.param(False, id="CRD must be restored first")]
)
def test_finished_task_requires_approval(object_restore: ObjectRestoreHarness, is_served: bool) -> None:
    object_restore.serve_crds()
    if is_served:
        object_restore.serve("Run", "runs", is_namespaced=True, has_status=True)
    crd = stored_object("CustomResourceDefinition/runs.example.com")

    unapproved = object_restore.plan_entry(FINISHED_RUN, crd)
    approved = object_restore.plan_entry(FINISHED_RUN, crd, allowed=RestoreApproval.RUN_AGAIN)

    assert unapproved.action is ObjectAction.ASK
    assert unapproved.required_approval is RestoreApproval.RUN_AGAIN
    assert unapproved.needs_user_action
    assert "status.phase: Succeeded" in unapproved.reason
    assert approved.action is ObjectAction.CREATE


def test_finished_task_that_still_exists_needs_no_approval(object_restore: ObjectRestoreHarness) -> None:
    object_restore.serve("Run", "runs", is_namespaced=True, has_status=True)
    object_restore.create("Namespace/shop")
    object_restore.create("Run", apiVersion="example.com/v1")

    [planned] = object_restore.plan(FINISHED_RUN)

    assert planned.action is ObjectAction.EQUAL
    assert not planned.needs_user_action


def test_immutable_change_needs_user_action_only_if_a_revert_was_requested(
    object_restore: ObjectRestoreHarness,
) -> None:
    pvc = stored_object("PersistentVolumeClaim", spec={"storageClassName": "fast"})
    object_restore.restore(pvc)
    object_restore.live("PersistentVolumeClaim")["spec"] = {"storageClassName": "slow"}

    [with_revert] = object_restore.plan(pvc, revert_changed=True)
    [without_revert] = object_restore.plan(pvc)

    assert with_revert.action is ObjectAction.CHANGED
    assert with_revert.needs_user_action
    assert without_revert.action is ObjectAction.CHANGED
    assert not without_revert.needs_user_action


def test_encrypted_object_needs_user_action_only_if_missing_or_reverted(object_restore: ObjectRestoreHarness) -> None:
    encrypted = parse_stored_object(b"/registry/secrets/shop/a", b"k8s:enc:aescbc:v1:key1:x")
    [_, missing] = object_restore.plan(encrypted)
    object_restore.restore(SECRET)

    [existing] = object_restore.plan(encrypted)
    [reverted] = object_restore.plan(encrypted, revert_changed=True)

    assert missing.needs_user_action
    assert not existing.needs_user_action
    assert reverted.needs_user_action


def test_overwrites_only_objects_that_are_selected_unambiguously_by_name(object_restore: ObjectRestoreHarness) -> None:
    """Specifying a namespace does not overwrite its contents. The name `b` exists in two namespaces."""
    object_restore.restore(*CONFIG_MAPS)
    for name in "abc":
        object_restore.live(f"ConfigMap/{name}")["data"] = {"x": "new"}
    elsewhere = stored_object("ConfigMap/b", namespace="default", data={"x": "b"})

    def changed(*names: tuple[str, str], namespaces: tuple[str, ...] = ()) -> list[str]:
        options = ObjectRestoreOptions(selection=ObjectSelector(names=names, namespaces=namespaces))
        plan = plan_restore(MatchedObjects((*CONFIG_MAPS, elsewhere)), server=object_restore.server, options=options)
        return [planned.identity.name for planned in plan if planned.action is ObjectAction.OVERWRITE]

    dependent = MatchedObjects((CONFIG_MAPS[0],), owned=frozenset({CONFIG_MAPS[0].identity}))
    [dependent_entry] = plan_restore(
        dependent, server=object_restore.server, options=ObjectRestoreOptions(revert_changed=True)
    )

    assert dependent_entry.action is ObjectAction.CHANGED
    assert changed(("namespace", "shop")) == []
    assert changed(("cm", "a"), ("cm", "b")) == ["a"]
    assert changed(("cm", "a"), ("cm", "b"), namespaces=("shop",)) == ["a", "b"]


def plan_secret_replacement(object_restore: ObjectRestoreHarness) -> tuple[PlannedObject, ...]:
    """Plan a change to a Secret's immutable type. Assert that it requires approval, and return the approved plan."""
    object_restore.restore(SECRET)
    other_type = stored_object("Secret", data={"x": "Yg=="}, type="other")
    unapproved = object_restore.plan_entry(other_type, revert_changed=True)
    assert unapproved.required_approval is RestoreApproval.REPLACE
    assert "type is Opaque (was other)" in unapproved.reason
    return object_restore.plan(other_type, revert_changed=True, allowed=RestoreApproval.REPLACE)


def test_replacement_does_not_delete_an_object_that_cannot_be_recreated(object_restore: ObjectRestoreHarness) -> None:
    plan = plan_secret_replacement(object_restore)
    object_restore.server.fail(INVALID_SPEC, call="create")
    before = deepcopy(object_restore.live("Secret"))

    results = object_restore.execute(plan)

    assert results["secret/a"].outcome is ObjectOutcome.FAILED
    assert object_restore.live("Secret") == before


def test_replacement_does_not_delete_an_object_recreated_after_planning(object_restore: ObjectRestoreHarness) -> None:
    plan = plan_secret_replacement(object_restore)
    object_restore.delete("Secret")
    object_restore.create("Secret")
    before = deepcopy(object_restore.live("Secret"))

    results = object_restore.execute(plan)

    assert results["secret/a"].outcome is ObjectOutcome.CHANGED_SINCE
    assert object_restore.live("Secret") == before


@pytest.mark.parametrize(
    ("revert_changed", "outcome"),
    [
        pytest.param(True, ObjectOutcome.CHANGED_SINCE, id="revert requested"),
        pytest.param(False, ObjectOutcome.EXISTS, id="only missing objects requested"),
    ],
)
def test_does_not_overwrite_an_object_created_after_planning(
    object_restore: ObjectRestoreHarness, revert_changed: bool, outcome: ObjectOutcome
) -> None:
    object_restore.create("Namespace/shop")
    plan = object_restore.plan(*CONFIG_MAPS, revert_changed=revert_changed)
    object_restore.create("ConfigMap/a", data={"x": "other"})
    object_restore.create("ConfigMap/b", data={"x": "b"})

    results = object_restore.execute(plan)

    assert list(not_created(results).items()) == [("configmap/a", outcome), ("configmap/b", ObjectOutcome.EXISTS)]
    assert results["configmap/b"].detail == "another client created an identical object"
    assert object_restore.live("ConfigMap/a")["data"] == {"x": "other"}
    if not revert_changed:
        detail = results["configmap/a"].detail
        assert detail == "another client created the object with different content: data.x is other (was a)"


@pytest.fixture
def edited(object_restore: ObjectRestoreHarness) -> ObjectRestoreHarness:
    """Return a harness in which all objects exist, and `data.x` of ConfigMap `a` was changed from `a` to `bad`."""
    object_restore.restore(*CONFIG_MAPS, SECRET)
    object_restore.patch_config_map("a", {"x": "bad"})
    return object_restore


def patch_after_next_read(harness: ObjectRestoreHarness, name: str, data: dict[str, str]) -> None:
    def get(resource: ApiResource, namespace: str, requested_name: str) -> dict[str, Any] | None:
        live = FakeObjectServer.get(harness.server, resource, namespace, requested_name)
        if resource.kind == "ConfigMap":
            del harness.server.get
            harness.patch_config_map(name, data)
        return live

    harness.server.get = get  # type: ignore[method-assign]


def test_plan_records_the_compared_version_and_all_differences(edited: ObjectRestoreHarness) -> None:
    """Only the compared version may be overwritten, and it can be newer than the version that was read first."""
    patch_after_next_read(edited, "a", {"y": "added"})

    [planned] = edited.plan(CONFIG_MAPS[0], revert_changed=True)

    assert planned.action is ObjectAction.OVERWRITE
    assert planned.compared_version == edited.live("ConfigMap/a")["metadata"]["resourceVersion"]
    assert planned.differences == (FieldChange("data.x", "a", "bad"), FieldChange("data.y", None, "added"))


def test_reports_and_keeps_an_edit_made_after_planning(edited: ObjectRestoreHarness) -> None:
    plan = edited.plan(CONFIG_MAPS[0], revert_changed=True)
    edited.patch_config_map("a", {"y": "hotfix"})

    result = edited.execute(plan)["configmap/a"]

    assert result.outcome is ObjectOutcome.CHANGED_SINCE
    assert "data.y" in result.detail
    assert "data.x" not in result.detail
    assert edited.live("ConfigMap/a")["data"] == {"x": "bad", "y": "hotfix"}


def test_reports_and_keeps_an_edit_made_just_before_the_write(edited: ObjectRestoreHarness) -> None:
    plan = edited.plan(CONFIG_MAPS[0], revert_changed=True)
    patch_after_next_read(edited, "a", {"y": "hotfix"})

    result = edited.execute(plan)["configmap/a"]

    assert result.outcome is ObjectOutcome.CHANGED_SINCE
    assert "data.y" in result.detail
    assert "data.x" not in result.detail
    assert edited.live("ConfigMap/a")["data"] == {"x": "bad", "y": "hotfix"}


def test_overwrites_a_newer_resource_version_with_the_same_content(edited: ObjectRestoreHarness) -> None:
    """Controllers constantly update the status and their own labels. The user has still seen every discarded change."""
    plan = edited.plan(CONFIG_MAPS[0], revert_changed=True)
    edited.live("ConfigMap/a")["metadata"]["resourceVersion"] = "999"

    assert edited.execute(plan)["configmap/a"].outcome is ObjectOutcome.OVERWRITTEN
    assert edited.live("ConfigMap/a")["data"] == {"x": "a"}


def restore_during_edits(
    harness: ObjectRestoreHarness, edits: list[str], *, user_confirms: bool
) -> tuple[ExecutedRestore, list[list[object]]]:
    """Execute a confirmed plan while another client sets `data.x` to the next value of `edits` before every write.

    Return the restore, and the live values that each additional confirmation prompt showed.
    """
    matched = MatchedObjects((*CONFIG_MAPS, SECRET))
    options = ObjectRestoreOptions(revert_changed=True)
    prompts: list[list[object]] = []

    def write(plan: Sequence[PlannedObject]) -> list[ObjectRestoreResult]:
        if not edits:
            return list(harness.execute(plan).values())
        harness.patch_config_map("a", {"x": edits.pop(0)})
        return [ObjectRestoreResult(planned, ObjectOutcome.CHANGED_SINCE) for planned in plan if planned.action.writes]

    def confirm(plan: Sequence[PlannedObject]) -> bool:
        prompts.append([change.new for planned in plan for change in planned.differences])
        return user_confirms

    plan = plan_restore(matched, server=harness.server, options=options)
    restore = execute_confirmed_plan(
        plan, matched, server=harness.server, options=options, write=write, confirm=confirm
    )
    return restore, prompts


def test_prompts_again_before_overwriting_a_concurrent_edit(edited: ObjectRestoreHarness) -> None:
    restore, prompts = restore_during_edits(edited, ["hotfix"], user_confirms=True)

    assert prompts == [["hotfix"]]
    assert [result.outcome for result in restore.results] == [ObjectOutcome.OVERWRITTEN]
    assert edited.live("ConfigMap/a")["data"] == {"x": "a"}


def test_keeps_a_concurrent_edit_if_the_user_declines(edited: ObjectRestoreHarness) -> None:
    restore, prompts = restore_during_edits(edited, ["hotfix"], user_confirms=False)

    assert prompts == [["hotfix"]]
    assert [result.outcome for result in restore.results] == [ObjectOutcome.CHANGED_SINCE]
    assert "hotfix" in restore.results[0].detail
    assert edited.live("ConfigMap/a")["data"] == {"x": "hotfix"}


def test_stops_prompting_if_the_object_keeps_changing(edited: ObjectRestoreHarness) -> None:
    restore, prompts = restore_during_edits(edited, ["0", "1", "2", "3", "4"], user_confirms=True)

    assert prompts == [["0"], ["1"], ["2"]]
    assert [result.outcome for result in restore.results] == [ObjectOutcome.CHANGED_SINCE]
    assert edited.live("ConfigMap/a")["data"] == {"x": "3"}


def test_does_not_prompt_if_a_concurrent_edit_restored_the_old_state(edited: ObjectRestoreHarness) -> None:
    restore, prompts = restore_during_edits(edited, ["a"], user_confirms=True)

    assert prompts == []
    assert not restore.results
    assert {planned.action for planned in restore.plan} == {ObjectAction.EQUAL}
    assert edited.live("ConfigMap/a")["data"] == {"x": "a"}


NAMES = ("cm", "a"), ("cm", "typo"), ("secret", "a")


@pytest.mark.parametrize(
    ("selector", "is_undo", "expected"),
    [
        pytest.param(
            ObjectSelector(("shop", "cart", "default")),
            True,
            UnmatchedSelectors(namespaces=("cart",)),
            id="namespace deleted long ago",
        ),
        pytest.param(ObjectSelector(names=NAMES), True, UnmatchedSelectors(names=("cm/typo",)), id="unknown name"),
        pytest.param(
            ObjectSelector(("shop",), names=NAMES),
            True,
            UnmatchedSelectors(names=("cm/typo",)),
            id="unknown name in a namespace",
        ),
        pytest.param(
            ObjectSelector(("shop", "default")),
            False,
            UnmatchedSelectors(namespaces=("default",)),
            id="namespace exists only in the live cluster",
        ),
    ],
)
def test_reports_selectors_that_match_nothing(
    object_restore: ObjectRestoreHarness, selector: ObjectSelector, is_undo: bool, expected: UnmatchedSelectors
) -> None:
    """Otherwise, the user would mistake a partial restore for a complete restore."""
    object_restore.create("Namespace/shop")
    object_restore.create("Secret/a")

    unmatched = find_unmatched(
        MatchedObjects(tuple(CONFIG_MAPS)), selector, server=object_restore.server, is_undo=is_undo
    )

    assert unmatched == expected


def test_does_not_report_an_unreadable_namespace_as_unmatched(object_restore: ObjectRestoreHarness) -> None:
    object_restore.create("Namespace/shop")
    object_restore.create("Secret/a")
    object_restore.server.fail(FORBIDDEN, call="get")

    unmatched = find_unmatched(
        MatchedObjects(tuple(CONFIG_MAPS)), ObjectSelector(("cart",)), server=object_restore.server, is_undo=True
    )

    assert unmatched == UnmatchedSelectors()


LABELS = {"tier": "front"}
BY_LABEL = ObjectSelector(labels=tuple(LABELS.items()))
SNAPSHOT_OBJECTS = [
    *(stored_object(reference, labels=LABELS) for reference in ("Namespace/shop", "ConfigMap/picked", WIDGET_CRD)),
    *(stored_object(reference) for reference in ("ConfigMap/settings", "ServiceAccount/default")),
    owned_object("Pod/web-1", "ReplicaSet/web"),
    stored_object("Widget/w", namespace="elsewhere"),
]


def missing_contents(
    object_restore: ObjectRestoreHarness, selector: ObjectSelector, *objects: StoredObject
) -> dict[str, list[str]]:
    def find(selector: ObjectSelector) -> MatchedObjects:
        return MatchedObjects(tuple(filter(selector.matches, SNAPSHOT_OBJECTS)))

    matched = MatchedObjects(objects) if objects else find(selector)
    plan = plan_restore(matched, server=object_restore.server, options=ObjectRestoreOptions())
    missing = find_missing_contents(plan, matched, server=object_restore.server, find=find)
    return {name: [str(stored.identity) for stored in objects] for name, objects in missing.items()}


def test_reports_contents_of_a_namespace_or_crd_that_a_label_selector_omits(
    object_restore: ObjectRestoreHarness,
) -> None:
    """The report excludes objects that controllers recreate, and the contents of a namespace that was never deleted."""
    missing = {"namespace/shop": ["configmap/settings"], "crd/widgets.example.com": ["widget/w"]}
    object_restore.serve_crds()
    object_restore.create("Namespace/elsewhere")
    assert missing_contents(object_restore, BY_LABEL) == missing
    assert missing_contents(object_restore, ObjectSelector(namespaces=("shop",))) == {}
    assert (
        missing_contents(object_restore, ObjectSelector(names=(("ns", "shop"), ("crd", "widgets.example.com")))) == {}
    )

    object_restore.restore(*filter(BY_LABEL.matches, SNAPSHOT_OBJECTS))
    object_restore.serve("Widget", "widgets", is_namespaced=True)
    never_deleted = stored_object(
        "Namespace/shop", uid=object_restore.live("Namespace/shop")["metadata"]["uid"], labels=LABELS
    )
    assert missing_contents(object_restore, BY_LABEL) == missing
    assert missing_contents(object_restore, BY_LABEL, never_deleted) == {}

    object_restore.restore(*SNAPSHOT_OBJECTS)
    assert missing_contents(object_restore, BY_LABEL) == {}

"""Keeps the import paths of earlier releases working.

An old path imports the same module object as its new path, so patches, `isinstance` checks and
pickles work through both. When you move a released module, add it here.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

_MOVES = {
    ("", ".api"): (
        "cluster opening url transaction wait_any hand_over explanation background_task occurrences"
    ),
    ("", ".settings"): ("config_sources certificates"),
    (".cli", ".cli.common"): (
        "argument_types blocked_output connect exits invocation options output progress_bar "
        "report running tables machines members server_questions values catching_up past"
    ),
    (".cli.storage", ".cli.common"): "past",
    (".cli", ".cli.contents"): ("data topics resources locks"),
    (".cli", ".cli.jobs"): ("child descendants terminal lock_and_elect work"),
    (".cli", ".cli.local"): ("up processes demo demo_scene demo_view demo_work"),
    (".cli", ".cli.operate"): (
        "access bench certs check check_history config_command doctor doctor_checkup doctor_host "
        "leader member server session status"
    ),
    (".cli", ".cli.storage"): (
        "keyring log log_check log_entries log_quarantine offline recover snapshot snapshot_save"
    ),
    (".cli", ".offline"): "snapshot_restore:restore",
    (".cli.storage", ".offline"): "snapshot_restore:restore",
    (".core.server", ".offline"): "trial",
    (".shared", ".core.server.hangs"): "hang_watch:watch",
    (".cli", ".core.server"): ("garbage_collector"),
    (".core", ".core.diagnostics"): ("audit trace loggers printable reminder usage_hints"),
    (".core", ".core.protocol"): (
        "batch client_frames choice levels identity fault_record log_write snapshot_data "
        "snapshot_files space_shortage unacknowledged_bytes"
    ),
    (".core", ".core.runtime"): ("loop_clock wakeup"),
    (".core", ".core.util"): ("sorted_keys"),
    (".core.client", ".core.cancellation"): "block_scope",
    (".transport", ".core.cancellation"): "shelter trio_cancellation uncancelled",
    (".transport", ".core.runtime"): "backend",
    (".core.client", ".core.client"): ("together:command_collector"),
    (".core.replica", ".core.replica.admin"): ("session_listing:session_requests status"),
    (".core.replica", ".core.replica.maintenance"): ("upkeep:scheduler state_comparison"),
    (".core.replica", ".core.replica.membership"): (
        "founding greeting:handshake standing:lifecycle speakers:duplicate_members "
        "machine_versions member_changes:changes"
    ),
    (".core.replica", ".core.replica.serving"): (
        "admission answer_frame client_output:output client_turns:backlog clients command_gate "
        "connection gatekeeper:access_control read_queue session_delivery"
    ),
    (".core.runtime", ".system"): ("process_proof"),
    (".core.server", ".system"): ("boot_id free_memory"),
    (".core.storage", ".core.storage"): "downtime_files:opening",
    (".core.storage", ".core.storage.backups"): (
        "backup_file encrypted_backup live_copy rescue_folder restored_directory"
    ),
    (".core.storage", ".core.storage.disk"): ("directory_lock files memory scratch_copy"),
    (".core.storage", ".core.storage.log"): ("past_log segment segmented_log tail_marker"),
    (".core.storage", ".core.storage.metadata"): ("applied_file hard_state known_faults manifest"),
    (".core.storage", ".core.storage.snapshots"): (
        "archive compaction compaction_plan incoming_snapshot snapshot_blocks snapshot_file "
        "snapshot_output snapshot_store stored_snapshot"
    ),
    (".core.storage", ".system"): ("ownership"),
    (".shared", ".system"): ("sockets:unix_sockets"),
    (".transport", ".system"): ("descriptors socket_options"),
    (".core.snapshot", ".core.budget"): ("compaction_room:compaction_estimate"),
    (".core.state", ".core.state.applying"): (
        "together:transactions machine_context:context answers commands context context_checks "
        "entry_frame fencing rehearsal transactions"
    ),
    (".core.state", ".core.state.contract"): ("hooks signature"),
    (".core.state", ".core.state.machine_faults"): ("fault_votes:votes"),
    (".core.state", ".core.state.resources"): (
        "codecs level_rules owned_items queue_census resource resource_directory:directory "
        "resource_types"
    ),
    (".core.state", ".core.state.sessions"): (
        "deadlock events provisional session_end session_limit session_state"
    ),
    (".core.state", ".core.state.access"): ("policy policy_commands authorizer quotas"),
    (".primitives", ".primitives.base"): (
        "_topic_messages:retained "
        "_grant_queue:grant_queue _held:grant_proxy "
        "_held_machine:grant_machine _options:options _proxy:proxy _waiting:waiting "
        "_waiting_machine:waiting_machine"
    ),
    (".primitives", ".primitives.coordination"): (
        "election election_machine group group_machine registry registry_machine latch "
        "latch_machine barrier barrier_machine double_barrier double_barrier_machine "
        "_kept:_ephemeral_entry"
    ),
    (".primitives", ".primitives.data"): (
        "multi_map multi_map_machine set set_machine list list_machine tree tree_machine value "
        "value_machine counter counter_machine id_generator id_generator_machine"
    ),
    (".primitives", ".primitives.grants"): ("_acquire:acquire _guarded_grant:guarded_grant"),
    (".primitives.base", ".primitives.grants"): (
        "acquire call_origin claim guarded_grant lease lease_claim lease_state"
    ),
    (".primitives", ".primitives.locking"): (
        "lock lock_machine read_write_lock read_write_lock_machine semaphore semaphore_machine "
        "rate_limiter rate_limiter_machine locks"
    ),
    (".primitives", ".primitives.maps"): (
        "map map_machine sorted_map sorted_map_machine counter_map counter_map_machine "
        "map_listing map_types map_watch _map_compaction:_map_compaction _mapped:_mapped "
        "_modify_turns:_modify_turns"
    ),
    (".primitives", ".primitives.messaging"): (
        "queue queue_machine topic topic_machine schedule schedule_machine _cursors:_cursors "
        "_queue_order:_queue_order"
    ),
    (".primitives.messaging", ".primitives.base"): "_topic_messages:retained",
    (".primitives", ".primitives.values"): (
        "_values:encoding _typed_fields:typed_fields _typed_values:typed_values"
    ),
    (".primitives", ".primitives.watching"): (
        "_subscription:subscription _subscriptions:subscription_table _watch:watch "
        "_range_waiters:range_waiters"
    ),
    (".sync", ".sync.grants"): "holder",
    (".sync", ".sync.runtime"): (
        "host gevent_host host_detection process thread loop_thread log_thread "
        "call blocks statement lost"
    ),
}
"""Maps (old package, new package) to module names, with `old:new` for a renamed module."""

NEW_PATHS = {
    f"folkmoot{old}.{name.split(':')[0]}": f"folkmoot{new}.{name.split(':')[-1]}"
    for (old, new), names in _MOVES.items()
    for name in names.split()
}


class _Redirect:
    """An import finder and loader for the old paths."""

    def find_spec(self, name: str, path: object, target: object = None) -> ModuleSpec | None:
        # `importlib.abc.Loader` is slow to import, so this class does not inherit from it.
        return ModuleSpec(name, self) if name in NEW_PATHS else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        # Another thread can receive the placeholder before `exec_module` replaces it.
        module = import_module(NEW_PATHS[spec.name])
        placeholder = ModuleType(spec.name)
        vars(placeholder)["__getattr__"] = lambda name: getattr(module, name)
        return placeholder

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = sys.modules[NEW_PATHS[module.__name__]]


def moved_submodule(package: str, name: str) -> ModuleType:
    """Resolve attribute access such as `folkmoot.cluster`, for a package's `__getattr__`."""
    new_path = NEW_PATHS.get(f"{package}.{name}")
    if new_path is None:
        raise AttributeError(f"module {package!r} has no attribute {name!r}")
    return import_module(new_path)


def install() -> None:
    """Register the old paths with the import system."""
    sys.meta_path.append(_Redirect())

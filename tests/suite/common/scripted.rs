//! Mock primaries with scripted replies.

use support::scripted::Recorded;
use support::{Action, ScriptedNode};

/// Starts a mock primary that emulates the proxy's Lua scripts for writing the marker, releasing and extending. It
/// tells the scripts apart by their arguments. Other commands get the mock's default behaviour.
pub(crate) fn scripted() -> ScriptedNode {
    let node = ScriptedNode::start();
    let told_by_arguments = |command: &Recorded| match command.arguments.len() {
        _ if command.argument(3).ends_with("redlock-proxy:marker") => Action::Execute,
        5 => Action::CompareAndDelete,
        _ => Action::CompareAndExtend,
    };
    node.on_call("EVALSHA", told_by_arguments);
    node.on_call("EVAL", told_by_arguments);
    node
}

/// Makes the mock primary respond with `action` to every later SET of a lock. The SET with a TTL of 0, which the proxy
/// sends as a check when it connects, is executed normally.
pub(crate) fn on_acquire(node: &ScriptedNode, action: Action) {
    node.on_call("SET", move |command| if command.argument(5) == "0" { Action::Execute } else { action.clone() });
}

"""The scenario of `scripts/sites` in which a hub and a device that is away write one secret."""

from hosts import output
from internet import OPTIONS, Host, found, public, until
from shops import join, project


def rotation() -> None:
    """a secret that the hub has replaced does not lose in silence against a device's earlier writes"""
    hub, leaf = public("hub"), public("leaf")
    found(hub)
    join(hub, leaf, "a", "--role", "operator:p--at-a")

    def write(host: Host, verb: str, value: str) -> None:
        (file := OPTIONS.work / "value").write_text(value)
        host.ask("-n", "p--at-a", "secret", verb, "pin", str(file))

    def in_force() -> str:
        return leaf.ask("exec", "p--at-a/till", "--", "sh", "-c", "cat $DUNLIN_SECRETS_DIR/pin")

    def is_disputed() -> bool:
        return "secret choose p--at-a/pin" in output(hub, "status")

    write(hub, "create", "first")
    hub.compose(project(1))
    leaf.uplink.cut()
    # The side with more writes wins.
    for number in range(20):
        write(leaf, "update", f"local{number}")
    write(hub, "update", "rotated")
    leaf.uplink.cut(False)
    until("the hub's status shows both values", is_disputed, 180)
    hub.ask("secret", "choose", "p--at-a/pin", "other")
    until("the hub's value is in force", lambda: in_force() == "rotated" and not is_disputed())

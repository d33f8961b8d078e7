"""A lock that changes hands: the text that `detach` returns, and the check with which `resume` begins.

The text is what `redlock-proxy lock` prints: the token, and a line with the fencing token if there is one.
"""

import redis

from ._clock import now
from ._line import Words
from ._proxies import Claim, Proxies, is_transient
from ._request import BALANCER_DELAY, Grant, Request

PROBE_TTL_MS = 5_000
"""A refused extension still extends the keys that the token does hold, so several keys get this ttl first."""


def format_token(token: str, fence: int | None) -> str:
    return token if fence is None else f"{token}\n{fence}"


def parse_token(text: str | bytes) -> tuple[str, int | None]:
    if isinstance(text, bytes):
        text = text.decode()
    if not isinstance(text, str):
        raise TypeError(f"the token is {type(text).__name__}, and must be the str that `detach` returned, or its bytes")

    match text.rsplit(maxsplit=1):
        case [token, fence] if fence.isdecimal():
            return token, int(fence)
        case _:
            return text.rstrip(), None


def mode_of(token: str, fence: int | None) -> Words:
    """Returns the options that a nested block must have. A permit's token lacks the total, so no block joins that."""
    match token.rpartition(":")[2].partition(".")[2]:
        case "":
            return () if fence is None else ("FENCE",)
        case "shared":
            return ("SHARED",)
        case _:
            return ("PERMITS",)


async def resume(proxies: Proxies, request: Request, token: str) -> Grant | None:
    """Extends the lock, or returns None if the token does not hold it. A failure releases nothing."""
    give_up = now() + BALANCER_DELAY
    # The remaining validity is unknown, and WITHIN could revive a lock that has ended.
    words = request.command("EXTEND", token, request.ttl_ms)
    probe = request.command("EXTEND", token, min(request.ttl_ms, PROBE_TTL_MS))
    claim = Claim(request.keys, token)
    failures = 0
    while True:
        try:
            if len(request.keys) > 1 and await proxies.ask(*probe, claim=claim) is None:
                return None
            sent = now()
            validity = await proxies.ask(*words, claim=claim)
            if validity is None:
                return None
            if now() < (until := sent + validity / 1000):
                return Grant(token.rpartition(":")[0], token, sent, until, request.fence)
            raise redis.TimeoutError("the extension came too late: raise the ttl")
        except redis.RedisError as error:
            if not is_transient(error) or now() >= give_up:
                raise
        await proxies.pause(failures)
        failures += 1

"""A relay to the proxy in PROXIES, for the packages' own tests. It prints its URL, and ends with its input.

`faulty.py hold WORD` holds all replies back from the first request that contains WORD, until a line of input.
`faulty.py drop WORD` closes the connection in place of that request's reply.
`faulty.py refuse WORD` refuses new connections from that request on, and delays replies so that requests overlap.
`faulty.py drain WORD` answers each request that contains WORD as a proxy does that is shutting down.
"""

import asyncio
import contextlib
import os
import sys
from urllib.parse import urlsplit

FAULT, WORD = sys.argv[1:]
PROXY = urlsplit(os.environ["PROXIES"])

triggered = asyncio.Event()
resumed = asyncio.Event()


async def relay(requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
    replies, proxy = await asyncio.open_connection(PROXY.hostname, PROXY.port)
    drops_reply = False

    async def pass_requests() -> None:
        nonlocal drops_reply
        with contextlib.closing(proxy):
            while request := await requests.read(65536):
                if WORD.encode() in request and FAULT == "drain":
                    client.write(b"-ERR the proxy is shutting down\r\n")
                    continue
                if WORD.encode() in request and not triggered.is_set():
                    triggered.set()
                    drops_reply = FAULT == "drop"
                proxy.write(request)

    async def pass_replies() -> None:
        with contextlib.closing(client):
            while (reply := await replies.read(65536)) and not drops_reply:
                if FAULT == "hold" and triggered.is_set():
                    await resumed.wait()
                if FAULT == "refuse" and triggered.is_set():
                    await asyncio.sleep(0.1)
                client.write(reply)

    await asyncio.gather(pass_requests(), pass_replies(), return_exceptions=True)


async def main() -> None:
    server = await asyncio.start_server(relay, "127.0.0.1", 0)
    login = f":{PROXY.password}@" if PROXY.password else ""
    print(f"redis://{login}127.0.0.1:{server.sockets[0].getsockname()[1]}", flush=True)
    if FAULT == "refuse":
        refusing = asyncio.create_task(triggered.wait())
        refusing.add_done_callback(lambda _: server.close())
    while await asyncio.to_thread(sys.stdin.readline):
        resumed.set()
    # An orderly exit would report each open connection as cancelled.
    os._exit(0)


asyncio.run(main())

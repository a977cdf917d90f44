"""A job that runs on one machine: on the one that holds the group "web". Start it on all, as the daemon's user."""

import anyio

from kubevip.control import holding


async def job() -> None:
    """Do the work. It has to bear being cancelled at any `await`, and a moment beside the next holder's job."""
    while True:
        print("working", flush=True)
        await anyio.sleep(1)


async def main() -> None:
    """Run the job whenever this machine holds the group."""
    while True:
        async with holding("web"):
            await job()
        print("stopped", flush=True)


anyio.run(main)

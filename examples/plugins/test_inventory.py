"""Changes, damages and restores the inventory, and checks what the source publishes.

A source that reads from a server should connect through `kubevip.testing.relay`, and pass the relay's `cut_off` as
`Edits.away`, so that the check also tests an outage.
"""

import json

import pytest
from kubevip_inventory import INVENTORY, InventoryConfig

from kubevip.testing import Edits, check_source, make_host


@pytest.mark.anyio
async def test_source_keeps_its_duties(tmp_path):
    file = tmp_path / "sites.json"
    site = {"name": "shop", "address": "192.168.0.80", "port": 80, "servers": ["192.168.0.81"]}

    def write():
        (tmp_path / "new").write_text(json.dumps({"sites": [site]}))
        (tmp_path / "new").replace(file)

    def change():
        site["port"] += 1
        write()

    write()
    await check_source(
        lambda: INVENTORY.open(InventoryConfig(file=file, group="sites"), make_host(tmp_path)),
        Edits(change=change, spoil=lambda: file.write_text("{"), mend=write),
    )

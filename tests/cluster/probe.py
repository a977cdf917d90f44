"""A program: asks an address again and again until its standard input ends, and prints what was lost as JSON.

Arguments: `ping` or `http`, and the address. It prints "answered" when it begins to count. An outage lasts from the
last probe that was answered before a loss to the first one after it, so a pause of this program alone is none.
"""

import json
import select
import socket
import struct
import sys
import time
from itertools import count


def ping(address, number):
    identifier = number % 0x7FFF
    request = struct.pack("!BBHHH", 8, 0, 0xFFFF - 0x0800 - identifier, identifier, 0)  # RFC 792; the third is the sum
    with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP) as raw:
        raw.connect((address, 0))
        raw.settimeout(0.05)
        raw.send(request)
        while True:  # a late answer to an earlier probe counts, too: the address has a holder
            if raw.recv(100)[20] == 0:
                return True


def http(address, number):
    with socket.create_connection((address, 80), timeout=0.25) as connection:
        connection.settimeout(5)
        connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
        return b" 200 " in connection.recv(100)


def main():
    ask, pause_seconds = {"ping": (ping, 0.05), "http": (http, 0.1)}[sys.argv[1]]
    asked, lost, outages, answered_at, is_out = 0, 0, [], None, False
    for number in count():
        now = time.monotonic()
        try:
            is_answered = ask(sys.argv[2], number)
        except OSError:
            is_answered = False
        if answered_at is None and is_answered:
            print("answered", flush=True)
        if answered_at is not None:
            asked, lost = asked + 1, lost + (not is_answered)
            if is_answered and is_out:
                outages.append(round(now - answered_at, 2))
            is_out = not is_answered
        if is_answered:
            answered_at = now
        if select.select([sys.stdin], [], [], pause_seconds if is_answered else 0.01)[0]:
            break
    if is_out:
        outages.append(round(time.monotonic() - answered_at, 2))
    print(json.dumps({"asked": asked, "lost": lost, "outages": outages, "longest": max(outages, default=0)}))


main()

"""Passes SFTP requests on to OpenSSH, and imitates the habits of other servers for the file `a`.

`mailbox` removes the file after its download. With `replacing`, the file arrives during an upload, and a rename replaces it.
`forgetful` acts as if the power failed soon after a rename: the file has its name only after the next fsync.
"""

import sys
from pathlib import Path
from subprocess import PIPE, Popen

OPEN, CLOSE, RENAME = 3, 4, 18
habit, requests = sys.argv[1], sys.stdin.buffer
with Popen("/usr/lib/openssh/sftp-server", stdin=PIPE) as server:
    while length := requests.read(4):
        packet = requests.read(int.from_bytes(length, "big"))
        if packet[0] == OPEN:
            opened = Path(packet[9 : 9 + int.from_bytes(packet[5:9], "big")].decode())
        elif (habit, packet[0]) in [("mailbox", CLOSE), ("replacing", RENAME)]:
            opened.with_name("a").unlink()
        elif habit == "forgetful":
            if packet[0] == RENAME:
                packet, unsynced = packet[:-1] + b"_", opened.with_name("_")
            elif b"fsync@openssh.com" in packet and opened.is_dir():
                unsynced.rename(unsynced.with_name("a"))
        elif packet[0] == CLOSE and opened.suffix == ".part":
            opened.with_name("a").write_text("theirs")
        server.stdin.write(length + packet)
        server.stdin.flush()

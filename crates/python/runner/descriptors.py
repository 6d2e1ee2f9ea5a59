"""Separates a run from the files, pipes and sockets that the top of its file has left open. All forks would share them."""

import fcntl
import gc
import os
import selectors
import socket as sockets
import stat
from contextlib import suppress

# Packages such as gevent replace these in their modules when a workflow imports them.
from socket import AF_INET, AF_INET6, AF_UNIX, SOCK_DGRAM, socket as Socket, socketpair

EPOLL_SELECTOR = getattr(selectors, "EpollSelector", None)
# The options that a new datagram socket takes from the one that it replaces.
DATAGRAM_OPTIONS = {
    sockets.SOL_SOCKET: (sockets.SO_BROADCAST, sockets.SO_RCVTIMEO, sockets.SO_SNDTIMEO),
    sockets.IPPROTO_IP: (sockets.IP_TOS, sockets.IP_MULTICAST_TTL, sockets.IP_MULTICAST_IF),
    sockets.IPPROTO_IPV6: (sockets.IPV6_V6ONLY, sockets.IPV6_MULTICAST_HOPS, sockets.IPV6_MULTICAST_IF),
}


def kinds_of(descriptors):
    """Returns the kind of each descriptor that runs must not share. A "pair" is a Unix socket with both ends among them."""
    kinds = {descriptor: kind for descriptor in descriptors if (kind := kind_of(descriptor))}
    ends = {descriptor: ends_of(descriptor) for descriptor, kind in kinds.items() if kind in ("connection", "datagram")}
    for descriptor, names in ends.items():
        if names and names[::-1] in ends.values():
            kinds[descriptor] = "pair"
    return kinds


def kind_of(descriptor):
    """Returns "connection", "datagram", "pipe", or "file" for a file that can be read. Gives a Unix socket a name."""
    with suppress(OSError):
        mode = os.fstat(descriptor).st_mode
        if stat.S_ISREG(mode):
            return "file" if fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE != os.O_WRONLY else None
        if stat.S_ISFIFO(mode):
            return "pipe"
        if stat.S_ISSOCK(mode):
            with socket_of(descriptor) as copy:
                if copy.family == AF_UNIX:
                    with suppress(OSError):
                        # Only names show which two sockets are a pair. Linux chooses a name if a socket has none yet.
                        copy.getpeername()
                        copy.bind("")
                if copy.family in (AF_INET, AF_INET6, AF_UNIX):
                    if copy.type == SOCK_DGRAM:
                        return "datagram"
                    # This fails for a socket that is not connected.
                    copy.getpeername()
                    return "connection"
    return None


def ends_of(descriptor):
    """Returns the names of both ends of a Unix socket, its own first. Returns `None` if one of them has no name."""
    with suppress(OSError), socket_of(descriptor) as copy:
        if copy.family == AF_UNIX and all(names := (copy.getsockname(), copy.getpeername())):
            return names
    return None


def socket_of(descriptor):
    """Returns a socket with a copy of the descriptor."""
    is_blocking = os.get_blocking(descriptor)
    copy = Socket(fileno=os.dup(descriptor))
    # A default timeout of the module `socket` has just changed this.
    os.set_blocking(descriptor, is_blocking)
    return copy


def separate(descriptors):
    """Gives this run its own pipes, sockets and positions in files: it could read the answers for other runs."""
    pipes, pairs, datagrams, spare = {}, {}, {}, []
    for descriptor, kind in kinds_of(descriptors).items():
        flags = fcntl.fcntl(descriptor, fcntl.F_GETFL)
        if kind == "connection":
            # Clients see that the other side has closed it. Those with a pool connect again.
            own, other = (end.detach() for end in socketpair())
            spare += [own, other]
        elif kind == "pair":
            with socket_of(descriptor) as old:
                name, peer = old.getsockname(), old.getpeername()
                if (name, peer) not in pairs:
                    ends = [end.detach() for end in socketpair(AF_UNIX, old.type)]
                    pairs[name, peer], pairs[peer, name] = ends
                    spare += ends
            own = pairs[name, peer]
        elif kind == "datagram":
            inode = os.fstat(descriptor).st_ino
            if inode not in datagrams:
                datagrams[inode] = datagram_like(descriptor)
                spare.append(datagrams[inode])
            own = datagrams[inode]
        elif kind == "pipe":
            # If another program had the other end, nobody has it now.
            pipe = os.fstat(descriptor).st_ino
            if pipe not in pipes:
                pipes[pipe] = os.pipe()
                spare += pipes[pipe]
            own = pipes[pipe][flags & os.O_ACCMODE == os.O_WRONLY]
        else:
            try:
                own = os.open(f"/proc/self/fd/{descriptor}", flags & (os.O_ACCMODE | os.O_APPEND))
            except OSError:
                # It is no file of a folder, such as shared memory.
                continue
            spare.append(own)
            os.lseek(own, os.lseek(descriptor, 0, os.SEEK_CUR), os.SEEK_SET)
        os.set_blocking(own, not flags & os.O_NONBLOCK)
        os.dup2(own, descriptor, os.get_inheritable(descriptor))
    for descriptor in spare:
        os.close(descriptor)


def datagram_like(descriptor):
    """Opens a socket with the same peer and another port. Clients of statsd or syslog would not reopen a closed one."""
    with socket_of(descriptor) as old, Socket(old.family, old.type, old.proto) as new:
        for level, options in DATAGRAM_OPTIONS.items():
            for option in options:
                with suppress(OSError):
                    new.setsockopt(level, option, old.getsockopt(level, option, 16))
        with suppress(OSError):
            if old.family != AF_UNIX:
                address, port, *scope = old.getsockname()
                if port:
                    new.bind((address, 0, *scope))
        with suppress(OSError):
            new.connect(old.getpeername())
        return new.detach()


def open_selectors():
    """Returns the selectors that use epoll, such as that of an asyncio loop. Call this before `gc.freeze` hides them."""
    return [each for each in gc.get_objects() if type(each) is EPOLL_SELECTOR]


def separate_selector(selector):
    """Gives a selector a new epoll. The shared one still watches the sockets that `separate` has replaced."""
    if selector.get_map() is None:
        # It is closed.
        return
    keys = list(selector.get_map().values())
    selector.close()
    selector.__init__()
    for key in keys:
        # The code may have closed a file that is still registered.
        with suppress(OSError, ValueError):
            selector.register(key.fileobj, key.events, key.data)

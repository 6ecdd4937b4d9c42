"""Makes a replaced primary claim its old slots with the highest epoch."""

import glob
import os
import re
import socket
import struct

import harness

MESSAGE_TYPE_AT, EPOCHS_AT, SLOTS_AT, ADDRESS_AT = 12, 16, 80, 2168  # in the header of a message on the cluster bus
PING = 0

# Runs until ARGV[1] seconds after a stall, or for a minute.
OUTLAST_STALL = """local function now() local t = redis.call('TIME') return t[1] + t[2] / 1e6 end
local last = now()
local stop = last + 60
redis.log(redis.LOG_NOTICE, 'Waiting for a stall')
while last < stop do
  local time = now()
  if time - last > 1.5 then stop = time + ARGV[1] end
  last = time
end"""


def current_epoch(node):
    return int(harness.parse_info(node("CLUSTER", "INFO"))["cluster_current_epoch"])


def capture_heartbeat(node):
    """Returns a message of the cluster bus in which the node claims its slots."""
    with node.client() as c, socket.create_server((c.sock.getsockname()[0], 0)) as listener:
        listener.settimeout(30)
        c.ok("CLUSTER", "MEET", listener.getsockname()[0], 1, listener.getsockname()[1])
        with listener.accept()[0] as bus:
            header = bus.recv(8, socket.MSG_WAITALL)
            message = bytearray(header + bus.recv(int.from_bytes(header[4:], "big") - len(header), socket.MSG_WAITALL))
    struct.pack_into("46s", message, ADDRESS_AT, node.machine.host.encode())  # the message will come from this host instead
    return message


def with_saved_slots(heartbeat, node):
    """Returns the heartbeat with the slots that a frozen node has now, according to its configuration file."""
    (path,) = glob.glob(os.path.join(node.dir, "nodes*.conf"))
    with open(path) as table:
        own_line = next(line for line in table if "myself" in line)
    bitmap = 0
    for first, last in re.findall(r" (\d+)(?:-(\d+))?", own_line.partition("connected")[2]):
        bitmap |= (2 << int(last or first)) - (1 << int(first))
    message = bytearray(heartbeat)
    message[SLOTS_AT : SLOTS_AT + 2048] = bitmap.to_bytes(2048, "little")
    return message


def without_slot(heartbeat, slot):
    """Returns the heartbeat as it would be if the shard had received this slot later."""
    message = bytearray(heartbeat)
    message[SLOTS_AT + slot // 8] &= ~(1 << slot % 8)
    return message


def deliver(heartbeat, nodes, epoch=None):
    """Delivers the heartbeat late, with the epoch that its sender would have after a collision. Returns when all have read it."""
    message = bytearray(heartbeat)
    struct.pack_into(">H", message, MESSAGE_TYPE_AT, PING)
    if epoch:
        struct.pack_into(">QQ", message, EPOCHS_AT, epoch, epoch)
    for node in nodes:
        with socket.create_connection((node.machine.host, node.bus_port), 30) as bus:
            bus.sendall(message)
            bus.recv(1)


def freeze_in_script(node, bumps=True, seconds=0.6):
    """Freezes a primary in a script, from which it reads the bus for `seconds` when it resumes.

    With `bumps`, it first raises its epoch, so another node must have the highest one. The caller closes the returned connection.
    """
    sign = "Waiting for a stall" if bumps else "Slow script"
    direct, before = node.client(), node.log_tail(10**6).count(sign)
    direct.send(bumps * harness.encode("CLUSTER", "BUMPEPOCH") + harness.encode("EVAL", OUTLAST_STALL, 0, seconds))
    harness.wait_until(lambda: node.log_tail(10**6).count(sign) > before, 10, "the script to start")
    node.freeze()
    return direct

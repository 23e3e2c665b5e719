#!/bin/busybox sh
# The first process of a machine. It runs its arguments as a command, and then turns the machine off.
# The kernel's command line sets `address`, and `neighbours` to the addresses behind eth1, eth2 and so on.
# shellcheck shell=sh disable=SC2154
set -e
/bin/busybox --install -s /bin
mkdir -p /dev /system
mount -t devtmpfs dev /dev
for module in /modules/*; do insmod "$module"; done

mount -t ext4 -o ro /dev/vda /system
mount -t proc proc /system/proc
mount -t tmpfs tmp /system/tmp
mount --bind /dev /system/dev
mkdir /dev/shm
mount -t tmpfs shm /system/dev/shm

# Linux writes dirty pages and the journal every few seconds, and a file when it is renamed over another.
# That would hide a missing fsync, so all three are turned off.
echo 0 >/system/proc/sys/vm/dirty_writeback_centisecs
mount -t ext4 -o commit=86400,noauto_da_alloc,noinit_itable /dev/vdb /system/data

ip link set lo up
ip link set eth0 up
ip address add 10.0.2.15/24 dev eth0 # QEMU forwards the test's connections to this address
number=0
for neighbour in $(echo "$neighbours" | tr , ' '); do
    number=$((number + 1))
    ip link set "eth$number" up
    ip address add "$address/32" dev "eth$number"
    ip route add "$neighbour/32" dev "eth$number"
done

PYTHONPATH=/packages chroot /system "$@" || echo "the command exited with $?"
poweroff -f

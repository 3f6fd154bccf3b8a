#!/bin/sh
# A mock of iscsiadm. Its target has the LUN /dev/sdz, which a login shows as the kernel and udev do.
echo "$*" >>/dev/mocks/calls
session=/sys/class/devices/host7/session1
connection=/sys/class/iscsi_connection/connection1:0
case "$*" in
*"-o show")
    printf 'iface.iscsi_ifacename = default\niface.transport_name = tcp\niface.hwaddress = <empty>\n'
    ;;
*:dead*--login)
    while [ ! -e /dev/mocks/released ]; do sleep 0.1; done
    exit 8
    ;;
*--login)
    grep -q 'node.session.auth.password -v right' /dev/mocks/calls || { echo authorization failure >&2; exit 24; }
    mkdir -p $session $connection /sys/class/iscsi_session /sys/class/scsi_host/host7 /dev/disk/by-path
    echo "$6" >$session/targetname
    echo "$8" >$session/ifacename
    echo "${4%:*}" >$connection/persistent_address
    echo "${4#*:}" >$connection/persistent_port
    ln -s $session /sys/class/iscsi_session/session1
    ln -s /dev/sdz "/dev/disk/by-path/ip-$4-iscsi-$6-lun-1"
    ;;
*--logout)
    [ -d $session ] || exit 21
    rm -r $session /sys/class/iscsi_session /dev/disk
    ;;
esac

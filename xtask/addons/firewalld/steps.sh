# shellcheck shell=bash
# shellcheck source=/dev/null
source ../firewall.sh
# shellcheck disable=SC2034 # firewall.sh runs it.
RELOAD='firewall-cmd --reload'

start_firewall() {
  on "$1" 'mkdir -p /run/dbus && cat >/run/dbus/bus.conf' <bus.conf
  on "$1" 'dbus-daemon --config-file=/run/dbus/bus.conf --fork --print-pid >/run/dbus/pid
    setsid firewalld --nofork --nopid & echo $! >/run/dbus/firewalld.pid' </dev/null >"$STATE/$1.log" 2>&1
  eventually on "$1" 'firewall-cmd --state'
  # One host has its interface in a zone other than the default one.
  if [ "$1" = n2 ]; then
    on n2 "firewall-cmd --permanent --zone=home --add-interface=\$(ip -br address show to $(address_of n2) | sed 's/[@ ].*//')
      firewall-cmd --reload"
  fi
}

stop_firewall() {
  on "$1" 'pkill --pidfile /run/dbus/firewalld.pid'
  eventually on "$1" '! nft list table inet firewalld >/dev/null'
  on "$1" 'pkill --pidfile /run/dbus/pid'
}

# shellcheck shell=bash
# shellcheck source=/dev/null
source ../firewall.sh
# shellcheck disable=SC2034 # firewall.sh runs it.
RELOAD='ufw reload'

start_firewall() {
  # The package's postinst copies these files.
  on "$1" 'cp /usr/share/ufw/iptables/*.rules /usr/share/ufw/ufw.conf /etc/ufw && ufw --force enable'
}

stop_firewall() { on "$1" 'ufw disable'; }

alone: true
packages:
  debian: [ufw]
known:
- pattern: 'cause="Network(Blocked|Lossy|Flapping)"'
  reason: The firewall is on before its ports are opened, and each reload drops packets for a moment.
  log: member
- pattern: 'the write was fenced'
  reason: A leader with such a network fault hands over.
  log: member

flags: [--standard-paths]
chart: fluent-bit
images:
  fluent/fluent-bit:5.1.1:
    files:
      /fluent-bit/bin/fluent-bit: programs:fluent-bit
      /fluent-bit/etc/parsers.conf: programs:fluent-bit-parsers.conf
errors: ['\[ warn\]']
known:
- pattern: 'tail.0 paused \(mem buf overlimit'
  reason: The check logs 10 MiB at once, and the chart buffers 5 MB.

vm: true
flags: [--standard-paths]

flags: ['--disable=dns,load-balancer,metrics-api']
chart: metallb
images:
  metallb-controller:1:
    files: {/controller: 'programs:metallb-controller'}
    entrypoint: [/controller]
  metallb-speaker:1:
    files: {/speaker: 'programs:metallb-speaker'}
    entrypoint: [/speaker]
known:
- pattern: 'configurationstates.metallb.io \\"[a-z0-9-]+\\" not found'
  reason: One reconciler patches the status of an object that another has yet to create.
  phase: before
- pattern: 'cert-rotation.*(the object has been modified|missing ca.crt)'
  reason: The chart's Secret starts empty, and two goroutines race to fill it.
  phase: before
- pattern: 'the object has been modified.*updateServiceStatus|failed to handle service, retry|event handling failed, retrying'
  reason: The controller updates a Service again before its cache has its first update. Any other cause of a retry has its own line.
- pattern: 'MountVolume.SetUp failed.*secret "metallb-memberlist" not found'
  reason: The speakers mount a Secret that the controller creates when it starts.
  log: member
  phase: before
- pattern: '"msg":"partial join"'
  reason: A speaker tries to join another that has an address but does not listen yet.
  phase: before
- pattern: 'PoolStatusController.*the object has been modified'
  reason: The controller updates a pool's status again before its cache has its first update.

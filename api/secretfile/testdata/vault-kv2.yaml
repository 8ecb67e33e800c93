data:
  data:
    DEBUG: true
    EMPTY: ""
    PIN: "007"
    PORT: 5432
    TOKEN: |-
      a "b"
      c
  metadata:
    created_time: "2026-12-25T04:23:38.802295632Z"
    custom_metadata: null
    deletion_time: ""
    destroyed: false
    version: 1
lease_duration: 0
lease_id: ""
mount_type: kv
renewable: false
request_id: 15778bb7-adfd-c769-1a0e-4917fb70c8b7
warnings: null

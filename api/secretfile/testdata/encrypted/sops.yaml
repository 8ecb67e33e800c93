DB_PASSWORD: ENC[AES256_GCM,data:ysly5Rex,iv:SWSRNF5DmI1q6dOujGUbw9nd3hy+Vwbwu41rLS7jh+w=,tag:qMHKdgBMS3KqnQHhKQxmsg==,type:str]
sops:
    age:
        - enc: |
            -----BEGIN AGE ENCRYPTED FILE-----
            YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSBZY2l2Z1ZMTWMxcXovWitR
            Y1VPSWNpMG15NmJLaDN0WHA2RFAvVEFnMDJ3ClVEL25pMlI1RWlsSHVUT3FVRDFw
            OXhjMEkvN0pXNmdQNHVGVXl5V1pQSDgKLS0tIEZiNjVpV2x6dGNOV0tPbklqOTlD
            OWtQOGswV2RWd21JbFNKV3p6T2hNbmsKjp7noxqIxLpA78QRZ1G4EwZUZgXfuMMi
            c9Ewum20jMELK1bLlkbQEzmAS/IlV8ou3I8dE+8tDkJc1VHEWVHJCg==
            -----END AGE ENCRYPTED FILE-----
          recipient: age1xwke6ny5uzrd90x9nkpzck90kedmx04k93ejeehyu45tmc7sec5shn67xk
    lastmodified: "2026-12-26T15:17:05Z"
    mac: ENC[AES256_GCM,data:y4MjsLBomSqUJoYvFP9tjct9c5IIfgqPF4vGyOKCtZqXLWgQkP+J9K0R4UCWOM55NUoFWYYRb8QosfQx+yF43lEHW1Pr9EnxVgcK5oHjrVrsenn76BNnfDN6KgUyMDpK8bFViop6W5ZPeQXpByVIRBC4z4zr+O2qpg5HZh6ysys=,iv:lwwsXXBjv92oUzwYek4OaBBCoSerEfo4QTU5URG8Ujw=,tag:PJ0lbSaGSMRGiMdTAXgXHw==,type:str]
    unencrypted_suffix: _unencrypted
    version: 3.13.1

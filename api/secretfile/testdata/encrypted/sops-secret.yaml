apiVersion: v1
data:
    DB_PASSWORD: ENC[AES256_GCM,data:FgqQDH5DsNE=,iv:h4D4KEhEDEFdMfa8syCs7jC8DWd8CPJe3PzZESb2ERs=,tag:cov4u4GAU1WQzEILBL7lmQ==,type:str]
kind: Secret
metadata:
    name: db
sops:
    age:
        - enc: |
            -----BEGIN AGE ENCRYPTED FILE-----
            YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSArbDFkUDlCemtyYnh6b3ll
            Vk9YZHhQOVFBd2tPdWZWQkZPZ1h0MzlmMUg0CnBkbHQyVDZzem9RcWRwS00vV29C
            Ny9JSmloTlFJZGJYSFlRakZMWlVaZm8KLS0tIC9mWGFjTkdLbGkwcThjRnB3M2dv
            enJaczdIN1lJcXVmU0JIWmtuN3JjenMKh7xps9ntAy1ouKKtftg1bUObjheHDy9A
            w2RYQrVspuDgIg1DlrOzK0ic6+H31dLfa4+/TdB5KGysEMudLhjiXw==
            -----END AGE ENCRYPTED FILE-----
          recipient: age1xwke6ny5uzrd90x9nkpzck90kedmx04k93ejeehyu45tmc7sec5shn67xk
    encrypted_regex: ^data$
    lastmodified: "2026-12-26T15:15:46Z"
    mac: ENC[AES256_GCM,data:/6JRLvrsZt9xs86Yz4TIyEm+vMEb6AIByEAegl5++Nw9IuuBUP5pVNqN9MGH72YxpfPfXiWNPJBhjJGT8eImCfVGNRJscQX1KpLZTM+k7eZ/D64M4Uu3mR9TsxGH2Ox3aEw8E67TS5NEDxcJFBZWTeVnISwTpFdxMBb+vXGNcVg=,iv:0XqAVJ/5ZAJ+81uZtKBfmTmG4mo+jsEeWjso33sy5oE=,tag:gttuz/1l2ALLtwarZx/k9w==,type:str]
    version: 3.13.1

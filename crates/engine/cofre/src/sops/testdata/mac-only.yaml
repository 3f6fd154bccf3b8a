#ENC[AES256_GCM,data:Q5qJ3A==,iv:mkkrSLcIDPDaN9nOFeW/G/a4eUKoHnADGoCMqd9X8m8=,tag:if2nlpdM8bofrbkF1jKEsw==,type:comment]
z_unencrypted:
    - false
    - 7
    - "no"
db:
    port: ENC[AES256_GCM,data:MezkHA==,iv:KFhdLwAWX6MR0I87P6/an7DV7j+q4zI4KzUCcywaKo4=,tag:JQ+scvrmE9QxEL4eyNQW2A==,type:int]
    password: ENC[AES256_GCM,data:arjoarcPhmV2yg==,iv:1FC5x8hG2290EDTmoBOhj1Z6EgOPzSjOwKYAgWf5Iqg=,tag:Yp59CAzP2RrMWESMjOEmvQ==,type:str]
    tls: ENC[AES256_GCM,data:/KXBOg==,iv:hBDl87Zgt8h2QVYjnY9W/hMu5ym4gHOB8n8/aqs2Y7c=,tag:YD983pZlEKWPR0/n/iIBnw==,type:bool]
    ratio: ENC[AES256_GCM,data:fjUx,iv:llaoU8aPTf1vhkM++gc/obKVwqc7wuKxEC8phkJzZf4=,tag:FLOZdSc6aonr6p25Zu8FNA==,type:float]
    empty: ""
    nothing: null
    hosts:
        - ENC[AES256_GCM,data:0IUM4RX8,iv:0ke3pAGZ5vWWOgSmQSTBtEnh8veZm9rhPhskuRJVV9A=,tag:TQPcQfJFM6h9YkPp787fYw==,type:comment]
        - ENC[AES256_GCM,data:Yg==,iv:bGjTQy4YID5dcIhdfx3KhnGnxrlOEaZTjYk05kQZnYw=,tag:8rUFUMNj7V6Hy4cwyakFJw==,type:str]
        - name: ENC[AES256_GCM,data:rw==,iv:sh+n0uILkSlhHEtxg/RxDJ9Qd9DJGt+74Vgj0INWQJE=,tag:LUWtCCyjR7Ohkg6dsPt+QQ==,type:str]
sops:
    age:
        - enc: |
            -----BEGIN AGE ENCRYPTED FILE-----
            YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSBnWEt5bVVYRHdWS3dxYVg0
            L3hqOGNLeCt0WW9xSFUvdHhSMzU2N0lEN2lBCmVPTkxJT3BzZU1nUXZHYU5salVv
            V0dxRnhDNCtWYmpjOThZQnpodGJWS1EKLS0tIDF3OThQTDl2cGVuMU8xYUFLY0lx
            MXpsZDVuL0J2ZU5UNFJESWxNVTR6c2cKlAUqXl4B/cw8XzWvzvtWQaciJbaklGsg
            PfhqhDsSzMaqLy6X2r4tEfXyAhvwonmS+Q+m7tctRuNObGGoluCq3w==
            -----END AGE ENCRYPTED FILE-----
          recipient: age1c4fa97qmpw9usytms3svltjwuw8fjzqqj0jxgp532v2n4a3lhuzqrxeuvc
    lastmodified: "2026-12-29T11:31:29Z"
    mac: ENC[AES256_GCM,data:vf/+ZXL8jJkdsqOCiGSfu8VhahJgsV8o32JLI5bRNlS52wgDXKXa9NJKaJoEgLByS88SXHihjpnTC+Y9gWxKribV3RZQ3PQfaMy5mStoTi0mR5Clcg1++3YrrCEVLcbYc66p3BIu3b6c+NVVxRRmoxz5qUxGtI2et5Yz1Nv1Pkk=,iv:Jx0dl5AoTRiByHrjmRZAPyy4QGyKf4dJtz6P+4zCUU8=,tag:7z+SHN65OHaI3c4yrpPfYw==,type:str]
    mac_only_encrypted: true
    unencrypted_suffix: _unencrypted
    version: 3.13.1

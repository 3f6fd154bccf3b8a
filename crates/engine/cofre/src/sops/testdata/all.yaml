#ENC[AES256_GCM,data:EMim6Q==,iv:vMXWs35DolAsOGlJCDgA3OO7dtuL6IMsxeeVYAM7npc=,tag:o1Inmut5qX37OS2lyfLxFA==,type:comment]
z_unencrypted:
    - false
    - 7
    - "no"
db:
    port: ENC[AES256_GCM,data:S5Gxwg==,iv:OX9WccCu965Q82ZPTCTjMOHvZ7L1cJYRENlKsVLEBNE=,tag:ytW5xj7b5MuVdUr7ycrCEQ==,type:int]
    password: ENC[AES256_GCM,data:qOzy0yHbcTK06g==,iv:g5HqRB1uF3TxW2+afiDjy8jMW8PmWvRPdoMCW65reus=,tag:L1QodcCF7t61ZKm6Fhag9g==,type:str]
    tls: ENC[AES256_GCM,data:Rut3JA==,iv:hXJm16bdC0KZnS95moMiwzE5hL8w6TZF+sCX5KGKeQQ=,tag:1UfGNRV+RVb/u+acKCotlw==,type:bool]
    ratio: ENC[AES256_GCM,data:oFeV,iv:qz1Wf/YGyRXG4YCxnJ5PzY7BXTKhaw0KhxndxQhPHdI=,tag:IfHDk5Rq4U0Xk2i295Y9Yw==,type:float]
    empty: ""
    nothing: null
    hosts:
        - ENC[AES256_GCM,data:c38/cHYa,iv:R9Gy4ovV9Po5pgWA02jTjCP3Uh3m7tp1wuav91e3ZO0=,tag:LnBicMIYDOB0ewjuLr/llg==,type:comment]
        - ENC[AES256_GCM,data:QQ==,iv:J6anS2j1iLa0KRmQM9pLqRXV1/P5HOs2Q+1ykDPGYSA=,tag:D23jHwSXrCD2wK5oc20Iow==,type:str]
        - name: ENC[AES256_GCM,data:qw==,iv:p3N70D4Yk3AsOYppVQK1rdt2SEc1WjwaBsxOxqHSjBA=,tag:K0UQshCXrO7s2D5ij1tOBQ==,type:str]
sops:
    age:
        - enc: |
            -----BEGIN AGE ENCRYPTED FILE-----
            YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSA2V0VVbzUyTkg0djZPd1pP
            Unc1NHVwenNwQ25UQTdNTjRkeEowaytudFdNCkFFOExlcEpleGw5Q1BqdFBNUTlY
            OHNzVmlOL2xxUzFOZWpQTjdBR3lWS1kKLS0tIGpJT1REanYwZE9mYSs0VjZOU3Zk
            ZjNQRlhmNy9xKzc1UjFYNXNMYmRLZjQKvZghLzHyo+9KR8q5fz7iU2WxT1yh8oFF
            vTlDe8F/VmEWc0tRX2ABcF2qvHvsC9mR0eyCu48OAp7IibDDPcW4fw==
            -----END AGE ENCRYPTED FILE-----
          recipient: age1c4fa97qmpw9usytms3svltjwuw8fjzqqj0jxgp532v2n4a3lhuzqrxeuvc
    lastmodified: "2026-12-29T11:31:29Z"
    mac: ENC[AES256_GCM,data:cJ4zQzAmvvSgRRWlM4XH8zUSOpb6yeIK+eSQ2uO/maR/YjL6dh+vn0x49IHGAcGCu+BJq6x0wCol12NL6dI0+LEtxzEIv2y60CyLLkHMK/HhAsnIWExqCZB5JhhXEGsps69lbmhsqJGQ8/ZEGXxjhPaSjJi2XgfZxbIEvACeaOk=,iv:LDT4lSOs1vWfSGt490Va8CmgccYal2KLcjEnH/QIoLQ=,tag:M+0+oCfeU3rnN8LrKDlIVw==,type:str]
    unencrypted_suffix: _unencrypted
    version: 3.13.1

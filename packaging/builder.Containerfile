# The image that releases are built in. The workflow takes it by digest, which pins the C compiler, glibc and the archivers.
# A binary needs the glibc that it was built with. This image has 2.28, and gets updates until 2029.
FROM docker.io/library/almalinux:8
RUN dnf install -y epel-release && \
    dnf install -y dpkg gcc git-core gzip python3.12 tar && \
    dnf clean all && \
    ln -s /usr/bin/python3.12 /usr/local/bin/python3

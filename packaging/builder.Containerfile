# The image that releases are built in. The workflow takes it by digest, which pins the C compiler, glibc, the archivers,
# and the Debian system that supplies the files of engenho's own image.
FROM docker.io/library/debian:12 AS debian
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates e2fsprogs xfsprogs

# A binary needs the glibc that it was built with. This image has 2.28, and gets updates until 2029.
FROM docker.io/library/almalinux:8
RUN dnf install -y epel-release && \
    dnf install -y dpkg gcc git-core gzip python3.12 tar && \
    dnf clean all && \
    ln -s /usr/bin/python3.12 /usr/local/bin/python3
COPY --from=debian / /debian
ENV ENGENHO_IMAGE_ROOT=/debian

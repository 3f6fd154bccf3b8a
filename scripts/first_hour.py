"""Runs the commands of the introductory pages in order, on the machines of first-hour.sh.

The arguments are a process ID for each machine. Without arguments, it lists the commands.
"""

import json
import re
import subprocess
import sys
import tempfile
import textwrap
import time
from collections.abc import Iterator
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parent.parent
PAGES = ["README.md", "docs/FIRST-CLUSTER.md", "examples/README.md", "docs/GATEWAY.md"]
DEADLINE_S = 240
PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/run/rust/bin"

# There is no registry, so the example server takes the place of nginx.
IMPORT_STAND_IN = """
cp -r examples /tmp/stand-in
sed -i s/:8080/:80/g /tmp/stand-in/hello/src/main.rs
sed -i 's/65534/0/; s|localhost/.*:1"|{image}"|' /tmp/stand-in/build-image.sh
/tmp/stand-in/build-image.sh stand-in.tar
sudo engenho image import stand-in.tar --data-dir demo/n1
"""
# Nor is there a CA, so the site gets a certificate of its own.
OWN_CERTIFICATE = """
openssl req -x509 -newkey rsa:2048 -nodes -keyout site.key -out site.crt -subj /CN=site \
  -addext subjectAltName=DNS:www.example.org
kubectl create secret tls web-tls --cert site.crt --key site.key
"""
OPEN_SITE = """
address=$(kubectl get gateway web -o jsonpath='{.status.addresses[0].value}')
test -n "$address"
for _ in {1..20}; do
  curl -fsSL -m 10 --cacert site.crt --connect-to "::$address:" http://www.example.org
done
"""
BOTH_REPLICAS = r"hello from (site-\S+)\s.*hello from (?!\1)site-"


def commands(page: str) -> Iterator[str]:
    """Yields each line of the page's shell blocks, and a `kubectl apply` for each manifest."""
    text = (REPOSITORY / page).read_text()
    if page == "docs/GATEWAY.md":
        # Its sentences have commands too.
        text = re.sub(r"`(kubectl (?:get|describe) [^`]+)`", r"\n```sh\n\1\n```\n", text)
    blocks = re.findall(r"^ *```(sh|yaml)\n(.*?)^ *```", text, re.MULTILINE | re.DOTALL)
    if not blocks:
        sys.exit(f"{page} has no commands")
    for language, block in blocks:
        body = textwrap.dedent(block)
        if language == "yaml":
            yield f"kubectl apply -f - <<'END'\n{body}END"
        else:
            yield from filter(None, body.replace("\\\n", "").splitlines())


class Reader:
    """A user who types the commands, and does what the text between them says."""

    def __init__(self, machines: list[str]) -> None:
        self.machines = machines
        self.definitions = ["cd ~/engenho"]
        self.dev: subprocess.Popen[bytes] | None = None
        self.ticket_uses = 0

    def shell(self, command: str, machine: int = 0) -> list[str]:
        enter = f"nsenter -t {self.machines[machine]} -n -m -u setpriv --reuid reader --regid reader --init-groups"
        shell = f"env -i HOME=/home/reader PATH={PATH} bash -e -o pipefail -c"
        return [*enter.split(), *shell.split(), "\n".join([*self.definitions, command])]

    def attempt(self, command: str, machine: int = 0) -> tuple[bool, str]:
        shell = self.shell(command, machine)
        done = subprocess.run(shell, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
        return done.returncode == 0, done.stdout + done.stderr

    def run(self, command: str, machine: int = 0) -> str:
        succeeded, output = self.attempt(command, machine)
        if not succeeded:
            sys.exit(f"failed: {command}\n{output}")
        return output

    def until(self, command: str, pattern: str, may_fail: bool = False) -> None:
        deadline = time.monotonic() + DEADLINE_S
        while True:
            succeeded, output = self.attempt(command)
            if (succeeded or may_fail) and re.search(pattern, output, re.DOTALL):
                return
            if time.monotonic() > deadline:
                sys.exit(f"failed: {command}\nexpected {pattern!r} in:\n{output}")
            time.sleep(1)

    def start_dev(self, command: str) -> None:
        self.stop_dev()
        with tempfile.NamedTemporaryFile(dir="/run") as log:
            # sudo does not relay signals from its own process group.
            self.dev = subprocess.Popen(self.shell(f"exec {command}"), stdout=log, stderr=log, start_new_session=True)
            deadline = time.monotonic() + DEADLINE_S
            while "another terminal:" not in (output := Path(log.name).read_text()):
                if self.dev.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"failed: {command}\n{output}")
                time.sleep(0.5)
        if command.startswith("sudo") and "pods are disabled" in output:
            sys.exit(output)
        self.run("\n".join(re.findall(r"^  (export .*|kubectl .*|.* status\b.*)", output, re.MULTILINE)))

    def stop_dev(self) -> None:
        if self.dev:
            self.dev.terminate()
            if self.dev.wait(DEADLINE_S) != 0:
                sys.exit("engenho dev failed to stop")
            self.dev = None

    def follow(self, command: str) -> None:
        if command.startswith("cargo build"):
            version = json.loads(self.run("target/release/engenho version -o json"))
            if ("--release" in command and "wasi" not in command) or "wasi" not in version["runtimeHandlers"]:
                sys.exit("the shop needs the feature wasi, in the README's release build and in the given binary")
            for rest in command.split(" && ")[1:]:
                self.follow(rest)
        elif command.startswith("cargo test"):
            print("  left to .ci/run")
        elif re.match(r"export |\w+\(\)", command):
            self.definitions.append(command)
        elif "engenho dev" in command:
            self.start_dev(command)
        elif "engenho ticket" in command:
            ticket = re.findall(r"engenho1\w+", self.run(command))[0]
            self.definitions.append(f"TICKET={ticket}")
            self.ticket_uses = int(uses[1]) if (uses := re.search(r"--uses (\d+)", command)) else 1
        elif "$TICKET" in command:
            for machine in range(1, self.ticket_uses + 1):
                self.run(command, machine)
        elif "engenho status" in command:
            self.until(command, r"(voter[^\n]* alive.*){3}")
        elif killed := re.match(r"kill .*cat (\S+)/lock", command):
            self.until(f"engenho status --data-dir {killed[1]}", r"^(?=.*standby +alive)(.*?voter[^\n]* alive){3}")
            self.run(command)
        elif expected := re.match(r"call .*# (\d{3}|times out)", command):
            self.until(command, expected[1].replace("times out", "(?i)timed ?out"), may_fail=True)
        elif command.startswith("curl "):
            self.until(command.replace("curl", "curl -f -m 10", 1), r"\S")
        elif command.startswith("kubectl describe gateway"):
            self.run(command)
            self.until(OPEN_SITE, BOTH_REPLICAS)
        elif command.startswith("kubectl get gatewayclass"):
            self.until(command, "supportedFeatures")
        elif "configmap engenho-acme" in command:
            self.run(f"{command} --from-literal directory=https://127.0.0.1:1/")
            self.run(OWN_CERTIFICATE)
        else:
            if image := re.search(r"--image (nginx\S*)", command):
                self.run(IMPORT_STAND_IN.format(image=image[1]))
            self.run(command)


def main(machines: list[str]) -> None:
    reader = Reader(machines)
    for page in PAGES:
        for command in commands(page):
            print(f"{page}: {command.splitlines()[0]}", flush=True)
            if machines:
                reader.follow(command)
    if machines:
        # The site now has the page's NetworkPolicy.
        reader.until(OPEN_SITE, BOTH_REPLICAS)
        # Root's kubeconfig got the first cluster too.
        reader.run("sudo -H kubectl get nodes")
        reader.until("engenho status", "with sudo", may_fail=True)
        reader.stop_dev()


if __name__ == "__main__":
    main(sys.argv[1:])

"""Stands in for a container runtime and the cluster's DNS.

Each pod has its own network and root folder, so the chart's addresses, names and paths work as they
are. An image is this machine's /usr with stele and the scripts of docker/. The mounts last until the
run's mount namespace ends.
"""

import shutil
import subprocess
import threading
from ipaddress import IPv4Address
from pathlib import Path

from servers import Failure

BRIDGE_ADDRESS = IPv4Address("10.244.0.1")
SYSTEM_FOLDERS = ("/usr", "/bin", "/lib", "/lib64", "/dev", "/proc")


def run(*command: str | Path, text: str = "") -> str:
    """Runs a command with `text` as its input, and returns its output."""
    result = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        words = " ".join(str(word) for word in command)
        raise Failure(f"{words}: {result.stderr.strip() or result.stdout.strip()}")
    return result.stdout


class Node:
    """Has what all pods share: the images, a bridge, and an /etc with the pods' names."""

    def __init__(self, work: Path) -> None:
        self.work = work
        self.images: dict[str, Path] = {}
        self.lock = threading.Lock()
        self.last_address = BRIDGE_ADDRESS
        self.names: dict[IPv4Address, str] = {IPv4Address("127.0.0.1"): "localhost"}

        self.etc = work / "etc"
        # Debian's awk is a link through this folder.
        shutil.copytree("/etc/alternatives", self.etc / "alternatives", symlinks=True)
        (self.etc / "nsswitch.conf").write_text("hosts: files\n")

        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "pods", "up", "type", "bridge")
        run("ip", "address", "add", f"{BRIDGE_ADDRESS}/16", "dev", "pods")

    def add_image(self, name: str, scripts: Path, stele: Path, etcdctl: Path) -> None:
        programs = self.work / "images" / name
        programs.mkdir(parents=True)
        for script in scripts.iterdir():
            if script.is_file() and not script.suffix:
                shutil.copy(script, programs)
        shutil.copy(stele, programs / "stele")
        shutil.copy(etcdctl, programs / "etcdctl")
        for program in programs.iterdir():
            program.chmod(0o755)
        (programs / "etcd").symlink_to("stele")
        self.images[name] = programs

    def publish(self, name: str) -> IPv4Address:
        """Gives the name a new address. As in Kubernetes, a replaced pod changes its address."""
        with self.lock:
            self.last_address += 1
            self.names[self.last_address] = name
            self._write_hosts()
            return self.last_address

    def withdraw(self, address: IPv4Address) -> None:
        with self.lock:
            del self.names[address]
            self._write_hosts()

    def _write_hosts(self) -> None:
        draft = self.etc / "hosts.new"
        draft.write_text("".join(f"{address} {name}\n" for address, name in self.names.items()))
        draft.replace(self.etc / "hosts")


class Sandbox:
    """One pod's network and root folder. Only the mounted volumes are writable for its user."""

    def __init__(self, node: Node, folder: Path, name: str, image: str) -> None:
        self.node = node
        self.root = folder / "root"
        for system_folder in SYSTEM_FOLDERS:
            if Path(system_folder).exists():
                self.mount(Path(system_folder), system_folder)
        self.mount(node.etc, "/etc")
        self.mount(node.images[image], "/usr/local/bin")

        self.address = node.publish(name)
        self.link = f"pod{int(self.address):x}"
        self.network = folder / "network"
        self.network.touch()
        run("unshare", f"--net={self.network}", "ip", "link", "set", "lo", "up")
        peer = ("peer", "name", "eth0", "netns", str(self.network))
        run("ip", "link", "add", self.link, "up", "master", "pods", "type", "veth", *peer)
        settings = f"address add {self.address}/16 dev eth0\nlink set eth0 up\n"
        run("nsenter", f"--net={self.network}", "ip", "-batch", "-", text=settings)

    def mount(self, source: Path, path: str) -> None:
        mount_point = self.root / path.lstrip("/")
        mount_point.mkdir(parents=True, exist_ok=True)
        run("mount", "--bind", source, mount_point)

    def command(self, user: str, variables: dict[str, str], words: list[str]) -> list[str]:
        """Returns a command line that runs `words` inside the pod, as `user` (UID:GID)."""
        enter = ["nsenter", f"--net={self.network}", "chroot", f"--userspec={user}", str(self.root)]
        assignments = [f"{name}={value}" for name, value in variables.items()]
        return [*enter, "/usr/bin/env", "--ignore-environment", *assignments, *words]

    def disconnect(self) -> None:
        self.node.withdraw(self.address)
        run("ip", "link", "delete", self.link)

"""Draws the SVG pictures in docs/img. Run `make pictures` after changing this file."""

from html import escape
from pathlib import Path

# Each picture has its own background, so it is readable even if the page's theme differs from the system's.
STYLE = """
svg{--bg:#fff;--ink:#1f2328;--soft:#59636e;--plain:#f3f5f7;--blue:#dbe9fd;--green:#d8f3df;--amber:#fdefc8;--bar:#2563c9}
@media(prefers-color-scheme:dark){
svg{--bg:#14171c;--ink:#e9edf2;--soft:#a0aab6;--plain:#242932;--blue:#1b3559;--green:#19402a;--amber:#4d3b12;--bar:#6aa5f8}}
text{font:14px system-ui,sans-serif;fill:var(--ink)}.b{font-weight:600}.s{font-size:12.5px;fill:var(--soft)}
rect,path{stroke:var(--soft)}path{fill:none}.d{stroke-dasharray:6 4;fill:none}
"""


class Picture:
    def __init__(self, name, title, width, height):
        self.name, self.parts = name, []
        self.head = (
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}" role="img">\n'
            f"<title>{title}</title>\n<style>{STYLE}</style>\n"
            '<marker id="a" viewBox="0 0 8 8" refX="8" refY="4" markerWidth="8" markerHeight="8" orient="auto-start-reverse">'
            '<path d="M0 0L8 4L0 8z" style="fill:var(--soft);stroke:none"/></marker>\n'
            f'<rect width="{width}" height="{height}" rx="8" style="fill:var(--bg);stroke:none"/>\n'
        )

    def text(self, x, y, text, style="s", anchor="middle"):
        self.parts.append(f'<text x="{x}" y="{y}" class="{style}" text-anchor="{anchor}">{escape(text)}</text>')

    def box(self, x, y, w, h, title="", *lines, color="plain"):
        self.parts.append(f'<rect x="{x}" y="{y}" width="{w}" height="{h}" rx="5" style="fill:var(--{color})"/>')
        top = y + h // 2 + 5 - 9 * len(lines)
        for i, line in enumerate([title, *lines] if title else []):
            self.text(x + w // 2, top + 18 * i, line, "s" if i else "b")

    def zone(self, x, y, w, h, title):
        self.parts.append(f'<rect x="{x}" y="{y}" width="{w}" height="{h}" rx="8" class="d"/>')
        self.text(x + 12, y + 21, title, "b", "start")

    def arrow(self, path, both=False):
        start = ' marker-start="url(#a)"' if both else ""
        self.parts.append(f'<path d="M{path}" marker-end="url(#a)"{start}/>')

    def save(self):
        path = Path(__file__).parents[2] / "docs/img" / f"{self.name}.svg"
        path.write_text(self.head + "\n".join(self.parts) + "\n</svg>\n")


def architecture():
    p = Picture("architecture", "Clients, the three-node cluster and the systems that it connects to", 800, 340)
    clients = ("Users", "CLI and web UI"), ("Jobs", "hizo run, agent, Python"), ("Vault clients", "KV API")
    for i, client in enumerate(clients):
        p.box(15, 50 + 90 * i, 165, 60, *client, color="green")
        p.arrow(f"180 {80 + 90 * i}H235")
    p.text(207, 162, "TLS")
    p.zone(235, 15, 330, 310, "Hizo cluster")
    p.box(265, 50, 270, 95, "Leader", "authenticates, authorizes, audits,", "rotates and releases secrets", "own disk and HSM or TPM", color="blue")
    for x in 250, 410:
        p.box(x, 225, 140, 80, "Follower", "encrypted replica", "own HSM or TPM", color="blue")
        p.arrow(f"{x + 70} 145V225")
    p.text(400, 181, "Raft commits each")
    p.text(400, 198, "access on a quorum")
    others = ("Identity providers", "OIDC, Kubernetes, CI"), ("Rotation targets", "databases, APIs"), ("SIEM and backups", "syslog, HTTPS, S3")
    for i, other in enumerate(others):
        p.box(620, 50 + 90 * i, 165, 60, *other)
        p.arrow(f"565 {80 + 90 * i}H620")
    p.save()


def keys():
    p = Picture("keys", "Key hierarchy and unsealing", 800, 470)
    p.zone(15, 15, 490, 190, "Auto-unseal: a majority of the nodes")
    for i in range(3):
        x = 30 + 158 * i
        p.box(x, 50, 144, 50, "HSM or TPM", f"of node {i + 1}", color="amber")
        p.arrow(f"{x + 72} 100V140")
        p.text(x + 80, 125, "decrypts", anchor="start")
        p.box(x, 140, 144, 50, f"Share {i + 1}", "on the node's disk")
    p.zone(530, 15, 255, 190, "Manual unseal and restore")
    p.box(550, 50, 215, 50, "Key holders", "each with a private key", color="amber")
    p.arrow("657 100V140")
    p.text(665, 125, "decrypt", anchor="start")
    p.box(550, 140, 215, 50, "Key holders' shares", "kept outside the cluster")
    p.arrow("260 205V270H300")
    p.text(250, 240, "any two of three (Shamir)", anchor="end")
    p.arrow("657 205V270H500")
    p.text(667, 240, "a threshold", anchor="start")
    p.box(300, 240, 200, 60, "Root key", "in memory only", color="blue")
    p.arrow("400 300V335H135V382")
    p.text(268, 327, "encrypts")
    p.zone(15, 350, 770, 105, "")
    p.text(773, 371, "Stored and replicated only as ciphertext", "b", "end")
    chain = ("Vault key", "one per vault"), ("Data key", "one per secret version"), ("Secret value", "AES-256-GCM")
    for i, link in enumerate(chain):
        p.box(40 + 265 * i, 382, 190, 58, *link, color="green" if i == 2 else "blue")
        if i:
            p.arrow(f"{265 * i - 35} 411H{40 + 265 * i}")
            p.text(265 * i + 2, 403, "encrypts")
    p.save()


def rotation():
    p = Picture("rotation", "Timeline of a rotation with two credentials", 800, 290)
    steps = (230, "Create and test", "the new password"), (380, "Publish", "the new version"), (680, "Revoke", "the old password")
    for x, title, line in steps:
        p.text(x, 28, title, "b")
        p.text(x, 46, line)
        p.parts.append(f'<path class="d" d="M{x} 55V245"/>')
    for i, row in enumerate(("Old password", "New password", "Job A", "Job B")):
        p.text(15, 91 + 44 * i, row, "b", "start")
    p.box(130, 70, 550, 32, "valid", color="amber")
    p.box(230, 114, 555, 32, "valid", color="green")
    for y, switch in (158, 430), (202, 600):
        p.box(130, y, switch - 130, 32, "uses old", color="amber")
        p.box(switch, y, 785 - switch, 32, "uses new", color="green")
    p.arrow("380 252H680", both=True)
    p.text(530, 274, "Grace period, and an optional wait for registered jobs")
    p.save()


def trust_boundaries():
    p = Picture("trust-boundaries", "Trust boundaries", 800, 400)
    p.zone(15, 15, 200, 105, "Workstation")
    p.box(30, 50, 170, 55, "User", "CLI or browser", color="green")
    p.zone(15, 140, 200, 210, "Job host")
    p.box(30, 175, 170, 60, "hizo run or agent", "with credential proxy", color="green")
    p.arrow("115 235V275")
    p.box(30, 275, 170, 60, "Job", "sees what is injected")
    p.arrow("200 78H285")
    p.arrow("200 205H285")
    p.text(250, 70, "TLS")
    p.text(250, 197, "TLS")
    p.zone(285, 15, 260, 265, "Cluster (mutual TLS)")
    for i in range(3):
        y = 50 + 75 * i
        p.box(298, y, 118, 62, f"Node {i + 1}", "keys in memory", color="blue")
        p.box(424, y, 108, 28, "Disk")
        p.box(424, y + 34, 108, 28, "HSM or TPM", color="amber")
    p.box(325, 315, 180, 50, "Key holders", "unseal and restore", color="amber")
    p.arrow("415 315V280")
    p.zone(595, 15, 190, 265, "Other systems")
    others = ("Identity providers", "sign logins"), ("Rotation targets", "hold credentials"), ("Sinks and backups", "no plaintext values")
    for i, other in enumerate(others):
        p.box(608, 50 + 75 * i, 164, 62, *other)
        p.arrow(f"545 {81 + 75 * i}H608")
    p.text(785, 385, "Dashed lines are trust boundaries.", anchor="end")
    p.save()


def benchmark():
    """The figures are those of docs/reference/benchmarks.md."""
    p = Picture("benchmark", "Hizo compared with Vault", 800, 390)
    charts = (
        ("Audited reads per second, 64 clients (higher is better)", ("Hizo", 4210), ("Vault 2.0.1", 1348)),
        ("Writes per second, 64 clients (higher is better)", ("Hizo", 2002), ("Vault 2.0.1", 293)),
        ("Seconds to start 2,000 jobs at once (lower is better)", ("Hizo", 9.1), ("Vault 2.0.1", 36.7), ("Vault 2.0.1, best case", 7.6)),
    )  # fmt: skip
    y = 30
    for title, *bars in charts:
        p.text(20, y, title, "b", "start")
        for name, value in bars:
            width = round(520 * value / max(v for _, v in bars))
            p.text(180, y + 31, name, "", "end")
            p.box(190, y + 14, width, 24, color="bar" if name == "Hizo" else "plain")
            p.text(198 + width, y + 31, f"{value:,}", "", "start")
            y += 32
        y += 46
    p.save()


for draw in architecture, keys, rotation, trust_boundaries, benchmark:
    draw()

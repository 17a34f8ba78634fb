"""Memory, CPU time and disk usage of a process."""

import os
from pathlib import Path


def resident_mib(pid: int) -> float:
    """Return the resident memory (rss of `ps`)."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 2**20


def peak_resident_mib(pid: int) -> float:
    """Return the highest resident memory since the start of the process, or since `reset_peak`."""
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) / 1024


def reset_peak(pid: int) -> None:
    """Set the result of `peak_resident_mib` back to the present resident memory."""
    Path(f"/proc/{pid}/clear_refs").write_text("5")


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of all its threads."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def disk_mib(directory: Path) -> float:
    """Return the size of all files in a directory; ignore files that are removed meanwhile."""
    size_bytes = 0
    for folder, _, names in os.walk(directory):
        for name in names:
            try:
                size_bytes += Path(folder, name).stat().st_size
            except FileNotFoundError:
                continue
    return size_bytes / 2**20

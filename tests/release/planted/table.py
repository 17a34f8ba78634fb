"""All planted bugs, in the order of the page."""

from __future__ import annotations

from tests.release.planted import bugs_of_access as access
from tests.release.planted import bugs_of_clients as clients
from tests.release.planted import bugs_of_coming_and_going as coming_and_going
from tests.release.planted import bugs_of_disks as disks
from tests.release.planted import bugs_of_elections as elections
from tests.release.planted import bugs_of_etcd as etcd
from tests.release.planted import bugs_of_logs as logs
from tests.release.planted import bugs_of_members as members
from tests.release.planted import bugs_of_services as services
from tests.release.planted import bugs_of_time as time
from tests.release.planted import bugs_of_tls as tls
from tests.release.planted.planted_bug import PlantedBug

BUGS: tuple[PlantedBug, ...] = (
    *elections.ELECTION,
    *logs.LOG,
    *members.LOST_DISKS,
    *members.MEMBERSHIP,
    *members.READS,
    *logs.SNAPSHOTS,
    *elections.TRANSFER,
    *disks.JOURNAL,
    *disks.SNAPSHOT_FILES,
    *disks.DIRECTORY,
    *services.CLIENTS,
    *services.SAVES,
    *services.SNAPSHOTS_ON_THE_WAY,
    *services.MEMBERS,
    *coming_and_going.REMOVED,
    *coming_and_going.FOUNDING,
    *services.PEERS,
    *services.ALARMS,
    *services.STORE,
    *etcd.ETCD,
    *time.LEASES,
    *time.RECIPES,
    *clients.CLIENTS,
    *time.LEASE_READS,
    *time.WATCHES,
    *tls.TLS,
    *access.ACCESS,
)
BY_RULE = {bug.rule: bug for bug in BUGS}

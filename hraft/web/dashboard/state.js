// The overall state of the cluster, as one node sees it, in a few words.

import { countOf } from './elements.js';

// A member is down after this time without contact to the leader.
export const SILENT_MS = 2000;

// The leader always has the progress of all members. Other nodes have it as long as they receive it from the leader.
const hasProgress = (cluster) => cluster.members.some((member) => member.match_index !== null);

// Also down if this node has no connection to it, because a new leader does not know yet who is missing.
export function isDown(member, { cluster, unreachable }) {
  if (member.self) return false;
  const isSilent = member.last_contact_ms === null || member.last_contact_ms > SILENT_MS;
  return unreachable.includes(member.id) || (hasProgress(cluster) && isSilent);
}

export const isMember = ({ cluster }) => cluster.members.some((member) => member.self);

// How many more voters may fail. Negative without a quorum.
function spareVoters(figures) {
  const voters = figures.cluster.members.filter((member) => member.voter);
  return voters.filter((member) => !isDown(member, figures)).length - Math.floor(voters.length / 2) - 1;
}

// The cluster document has a lost leader, or one without a quorum, until the election timeout. It accepts no writes.
export function hasLeader(figures) {
  const { cluster: { leader }, unreachable } = figures;
  return leader !== null && !unreachable.includes(leader.id) && spareVoters(figures) >= 0;
}

export const hasAlarm = ({ cluster }, kind) => cluster.alarms.some((alarm) => alarm.kind === kind);

// Whether another cluster may be the only one that works. Then the page must not advise to start, stop or replace a node.
export const needsDoctor = (figures) => hasAlarm(figures, 'split_brain') || (hasAlarm(figures, 'foreign_member') && !hasLeader(figures));

export const listed = (ids) => (ids.length < 2 ? ids.join() : `${ids.slice(0, -1).join(', ')} and ${ids.at(-1)}`);

// Returns [kind, text]; the kind is good, warning, bad or waiting.
export function stateOf(figures) {
  const { cluster, node } = figures;
  if (node.removed_index !== null) return ['bad', `Removed: ${node.me.id} is no longer a member`];
  if (!isMember(figures)) return ['warning', `Joining: ${node.me.id} is not a member yet`];
  if (hasAlarm(figures, 'split_brain')) return ['bad', `Split brain: another cluster is running${hasLeader(figures) ? '' : ', and this one has no leader'}`];
  if (!hasLeader(figures)) return ['bad', 'No leader: writes unavailable'];
  const down = cluster.members.filter((member) => isDown(member, figures)).map((member) => member.id);
  if (down.length) return ['warning', `Degraded: ${listed(down)} ${down.length === 1 ? 'is' : 'are'} down`];
  const [alarm] = cluster.alarms;
  if (alarm) return ['warning', `Degraded: ${alarm.kind.replaceAll('_', ' ')} on ${listed(alarm.members)}`];
  return hasProgress(cluster) ? ['good', 'Healthy'] : ['waiting', 'Checking the members'];
}

// How many members are online, and how many voters may still fail.
export function membersLine(figures) {
  const { members, configuration_committed: isCommitted } = figures.cluster;
  const online = members.filter((member) => !isDown(member, figures));
  const spare = spareVoters(figures);
  const quorum = spare < 0 ? 'no quorum' : spare ? `tolerates ${countOf(spare, 'failure', 'failures')}` : 'tolerates no failure';
  return `${online.length} of ${countOf(members.length, 'member', 'members')} online, ${quorum}${isCommitted ? '' : '; a membership change is in progress'}`;
}

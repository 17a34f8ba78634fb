"""The routes for operators: members, users, backups, health checks, metrics and `hraft top`."""

"""What must hold in every world.

`marks`, `disk_check` and `safety` observe a world, and `checked_world` is a world with all of them. `store_check` ends a run.
"""

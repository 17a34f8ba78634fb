"""Fuzz targets: functions that must handle arbitrary input. docs/testing.md describes how to run them."""

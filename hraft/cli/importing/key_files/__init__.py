"""The file formats of `hraft import` and `hraft export`. The module `formats` chooses the reader or writer for a file.

A reader aims to interpret a file in the same way as the program that wrote it. A writer aims to produce files that all other
programs interpret in the same way. Where that is not possible, they warn, or raise a ValueError that names the location and a
solution.
"""

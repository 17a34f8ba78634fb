"""The file formats of `hraft import` and `hraft export`. The module `formats` chooses the reader or writer for a file.

A reader interprets a file in the same way as the program that wrote it. A writer produces only files that all other programs
interpret in the same way. Where that is not possible, they raise a ValueError that names the location and a solution.
"""

"""The files of `hraft import` and `hraft export`: one module for each format, and `formats` to choose one.

What is read has the meaning that it has for the program that wrote it. What is written has one meaning for all programs that read
it. Everything else is a ValueError that names the place and the solution.
"""

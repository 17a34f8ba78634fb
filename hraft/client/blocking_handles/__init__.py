"""What `BlockingClient` returns: further handles on the working objects of watches, recipes and mirrors."""

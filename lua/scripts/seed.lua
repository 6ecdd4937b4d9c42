#!lua flags=no-writes,allow-stale
math.randomseed(ARGV[1])

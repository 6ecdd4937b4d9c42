#!lua flags=no-writes,allow-stale
-- Seeds the node's random number generator. The flags let it run on replicas and while writes are paused.
math.randomseed(ARGV[1])

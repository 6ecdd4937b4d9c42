--keyway
-- Runs the command in ARGV. An error is returned unchanged, without the script's name and line.
return redis.pcall(unpack(ARGV))

-- Copies keys to the target, and returns the reply or the error. `ticket` is described in module/migration_guards.c.
-- ARGV[3] to ARGV[6] are the host, the port, the AUTH arguments with a newline before each, and the timeout.
local function migrate(keys, ticket, extra_ms)
  local command = { 'MIGRATE', ARGV[3], ARGV[4], '', ticket, string.format('%.0f', ARGV[6] + extra_ms), 'COPY', 'REPLACE' }
  for arg in string.gmatch(ARGV[5], '\n([^\n]+)') do
    command[#command + 1] = arg
  end
  command[#command + 1] = 'KEYS'
  for i = 1, #keys do
    command[#command + 1] = keys[i]
  end
  return redis.pcall(unpack(command))
end

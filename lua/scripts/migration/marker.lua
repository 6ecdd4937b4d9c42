-- On the target: publishes the marker in ARGV[2]. Returns 1 if a proxy has received it.
-- luacheck: ignore 211/with_marker
--#include ../events

return publish_marker(ARGV[2]) and 1 or 0

-- The handler for PUBLISH. A node counts only its own subscribers, and each worker of a proxy as one. The proxy therefore
-- passes its own counts in `subscribers`, as entries "KIND COUNT LENGTH NAME", where KIND is "c" for a channel and "p"
-- for a pattern.

function handlers.publish(args)
  local node_count, channel, count, at = run(args), tostring(args[2]), 0, 1
  while type(node_count) == 'number' and subscribers and at < #subscribers do
    local kind, clients, length, start = subscribers:match('^(%a) (%d+) (%d+) ()', at)
    local name = subscribers:sub(start, start + length - 1)
    if kind == 'c' and name == channel or kind == 'p' and channel:find(convert_glob(name)) then
      count = count + clients
    end
    at = start + length
  end
  return count > 0 and math.max(count, node_count) or node_count
end

-- A hop of a read without locks. It may use only the request's keys, which the coordinator is watching.

arg_index = arg_index + 3 -- the arguments that only step_hop.lua needs
segments = next_list()
if request.can_lock then
  enter()
end
hop.watched = {}
for _, key in ipairs(request.keys) do
  hop.watched[key] = true
end
local refusal = check_keys()
if refusal then
  return refusal
end

function finish(replies)
  return hop_result(replies, '', '')
end

--#include names

local function delete_copies(tag)
  for _, name in ipairs(redis.call('HKEYS', hidden_key(tag, 'copies'))) do
    if name ~= 'ack' then
      redis.call('UNLINK', name)
    end
  end
  redis.call('UNLINK', hidden_key(tag, 'copies'))
  redis.call('UNLINK', hidden_key(tag, 'part'))
end

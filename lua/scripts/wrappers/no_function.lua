-- Replaces a function that the proxy does not know.
return { err = 'ERR Function not found' }

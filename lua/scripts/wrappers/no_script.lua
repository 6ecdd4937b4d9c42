-- Replaces a script that the proxy does not know.
return { err = 'NOSCRIPT No matching script. Please use EVAL.' }

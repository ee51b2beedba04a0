# Tells buf that the imports of the proto files begin in proto/. buf.gen.yaml leaves out the private
# files, because a module can exclude only whole folders.
version: v2
modules:
  - path: proto

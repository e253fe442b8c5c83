// Makes torch accept tensors that are labelled cuda:K. Their memory stays the host's.
#include <ATen/CPUGeneratorImpl.h>
#include <ATen/detail/CUDAHooksInterface.h>
#include <c10/core/TensorImpl.h>
#include <c10/core/impl/DeviceGuardImplInterface.h>

using c10::Device, c10::DeviceIndex, c10::Stream;

namespace {
constexpr DeviceIndex most = 8;
thread_local DeviceIndex current = 0;

struct Guard final : c10::impl::NoOpDeviceGuardImpl<c10::kCUDA> {
  Device getDevice() const override { return {c10::kCUDA, current}; }
  Device exchangeDevice(Device d) const override { return {c10::kCUDA, std::exchange(current, d.index())}; }
  void setDevice(Device d) const override { current = d.index(); }
  void uncheckedSetDevice(Device d) const noexcept override { current = d.index(); }
  DeviceIndex deviceCount() const noexcept override { return most; }
  Stream getStream(Device d) const noexcept override { return Stream(Stream::DEFAULT, d); }
  Stream getDefaultStream(Device d) const override { return getStream(d); }
  Stream exchangeStream(Stream s) const noexcept override { return s; }
};

struct Labelled : c10::TensorImpl {
  static constexpr auto device_field = &Labelled::device_opt_;  // which is protected
};
}  // namespace

C10_REGISTER_GUARD_IMPL(CUDA, Guard)

namespace at {
struct CUDAHooks final : CUDAHooksInterface {
  void init() const override {}
  bool hasCUDA() const override { return true; }
  long versionRuntimeCuDNN() const override { return 0; }
  bool isBuilt() const override { return true; }
  bool hasPrimaryContext(DeviceIndex) const override { return true; }
  DeviceIndex deviceCount() const override { return most; }
  DeviceIndex getCurrentDevice() const override { return current; }
  Generator getNewGenerator(DeviceIndex) const override { return detail::createCPUGenerator(); }
};

// torch chose its hooks when it was imported, so these take their place. Neither has any state.
static_assert(sizeof(CUDAHooks) == sizeof(CUDAHooksInterface));
const auto* hooks = new (const_cast<CUDAHooksInterface*>(&detail::getCUDAHooks())) CUDAHooks;
}  // namespace at

// An index below 0 means the CPU.
extern "C" void label(c10::TensorImpl* tensor, int index) {
  Device device = index < 0 ? Device(c10::kCPU) : Device(c10::kCUDA, index);
  tensor->_change_backend_component_keys(device);
  tensor->*Labelled::device_field = device;
}

// Returns the thread's device; an index below 0 leaves it as it is.
extern "C" int exchange_device(int index) { return index < 0 ? current : std::exchange(current, index); }

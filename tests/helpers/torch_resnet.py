"""An ImageNet ResNet as functions of a state dict in torchvision's names, written without dsgd."""

import torch
from torch.nn import functional as F


def logits(state, x, stem_stride=2, training=False):
    """In training, this moves the running statistics in `state`."""

    def layer(x, conv, norm, stride=1):
        weight = state[f"{conv}.weight"]
        x = F.conv2d(x, weight, None, stride, weight.shape[-1] // 2)
        parts = (state[f"{norm}.{name}"] for name in ("running_mean", "running_var", "weight", "bias"))
        return F.batch_norm(x, *parts, training)

    x = F.max_pool2d(layer(x, "conv1", "bn1", stem_stride).relu(), 3, stem_stride, 1)
    for stage in range(1, 5):
        for number in range(sum(name.startswith(f"layer{stage}.") and name.endswith("conv1.weight") for name in state)):
            at = f"layer{stage}.{number}"
            stride = 2 if stage > 1 and number == 0 else 1
            if f"{at}.conv3.weight" in state:
                hidden = layer(x, f"{at}.conv1", f"{at}.bn1").relu()
                hidden = layer(hidden, f"{at}.conv2", f"{at}.bn2", stride).relu()
                hidden = layer(hidden, f"{at}.conv3", f"{at}.bn3")
            else:
                hidden = layer(layer(x, f"{at}.conv1", f"{at}.bn1", stride).relu(), f"{at}.conv2", f"{at}.bn2")
            if f"{at}.downsample.0.weight" in state:
                x = layer(x, f"{at}.downsample.0", f"{at}.downsample.1", stride)
            x = (hidden + x).relu()
    return F.linear(x.mean((2, 3)), state["fc.weight"], state["fc.bias"])


def checkpoint(blocks=(2, 2, 2, 2), bottlenecks=False, classes=1000, widths=(64, 128, 256, 512)):
    """Random weights with all the entries of a published file."""
    stream, state = torch.Generator().manual_seed(0), {}

    def add(conv, norm, into, out, kernel):
        state[f"{conv}.weight"] = torch.randn(out, into, kernel, kernel, generator=stream) / (into**0.5 * kernel)
        for name, least in (("weight", 0.5), ("bias", -0.5), ("running_mean", -0.5), ("running_var", 0.5)):
            state[f"{norm}.{name}"] = least + torch.rand(out, generator=stream)
        state[f"{norm}.num_batches_tracked"] = torch.tensor(7)

    add("conv1", "bn1", 3, before := widths[0], 7)
    for stage, (width, count) in enumerate(zip(widths, blocks, strict=True), start=1):
        out = 4 * width if bottlenecks else width
        for number in range(count):
            at = f"layer{stage}.{number}"
            shapes = [(before, width, 3), (width, out, 3)]
            if bottlenecks:
                shapes = [(before, width, 1), (width, width, 3), (width, out, 1)]
            for k, shape in enumerate(shapes, start=1):
                add(f"{at}.conv{k}", f"{at}.bn{k}", *shape)
            if before != out:
                add(f"{at}.downsample.0", f"{at}.downsample.1", before, out, 1)
            before = out
    state["fc.weight"] = torch.randn(classes, before, generator=stream) / before**0.5
    state["fc.bias"] = torch.randn(classes, generator=stream)
    return state


NARROW = (4, 6, 8, 10)


def narrow_weights(folder, monkeypatch, **settings):
    """Give dsgd's ImageNet ResNets few channels during a test; return the path of such weights, and these."""
    from safetensors.torch import save_file

    monkeypatch.setattr("dsgd.models.imagenet_resnet.WIDTHS", NARROW)
    state = checkpoint(widths=NARROW, **settings)
    save_file(state, path := str(folder / "imagenet.safetensors"))
    return path, state
